"""`max_waiting`: which calls count, which are refused, and what a refusal says."""

import asyncio
import itertools
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor, as_completed

import pytest

from tests.support.client_steps import failure
from tests.support.fake_server import run_pending
from tests.support.waiting import soon
from ticketing import (
    BrokerClosed,
    Counters,
    InvalidInputError,
    QueueFull,
    TicketBroker,
    TicketError,
    Unavailable,
)
from ticketing.protocol import frames

KINDS = {
    "lock": lambda broker, **options: broker.lock("seat", **options),
    "reader": lambda broker, **options: broker.lock("seat", shared=True, **options),
    "set": lambda broker, **options: broker.lock_all(["aisle", "seat"], **options),
    "semaphore": lambda broker, **options: broker.semaphore("seat", 3, **options),
}


@pytest.fixture
async def server(new_server):
    return await new_server(scripts_inspections=True)


@pytest.fixture
async def broker(server, new_broker):
    return new_broker(server)


@pytest.fixture
async def start(broker):
    """Start calls that are cancelled when the test ends."""
    calls = []

    def start(lock):
        calls.append(asyncio.ensure_future(lock.acquire()))
        return calls[-1]

    yield start
    for call in calls:
        call.cancel()
    await asyncio.gather(*calls, return_exceptions=True)


async def refusal(lock):
    error = await failure(asyncio.ensure_future(lock.acquire()))
    assert isinstance(error, QueueFull)
    return error


def counted(broker):
    return {key.decode(): len(calls) for key, calls in broker._runtime.waiting.by_key.items()}


@pytest.mark.parametrize("kind", KINDS)
async def test_call_beyond_the_limit_is_refused_and_sends_nothing(server, broker, start, kind):
    lock = KINDS[kind](broker, max_waiting=2)
    admitted, late = [start(lock), start(lock)], start(lock)
    error = await failure(late)
    assert (type(error), error.kind, error.unavailable, error.state) == (QueueFull, "timeout", False, None)
    assert "max_waiting=2" in str(error)
    await server.next(frames.Q), await server.next(frames.Q)
    await refusal(KINDS[kind](broker, max_waiting=2, wait=0))
    await run_pending()
    assert server.quiet
    assert not any(call.done() for call in admitted)


async def test_only_limited_calls_count_and_each_has_its_own_limit(server, broker, start, new_broker):
    for limit in (None, 1, None, 2):
        start(broker.lock("seat", max_waiting=limit))
        await server.next(frames.Q)
    await refusal(broker.lock("seat", max_waiting=2))
    for lock in (broker.lock("aisle", max_waiting=1), new_broker(server).lock("seat", max_waiting=1)):
        start(lock)
        await server.next(frames.Q)


async def test_refused_set_counts_on_none_of_its_keys(server, broker, start):
    start(broker.lock_all(["a", "b"], max_waiting=1))
    await server.next(frames.Q)
    assert "wait for 'b'" in str(await refusal(broker.lock_all(["c", "b"], max_waiting=1)))
    assert counted(broker) == {"a": 1, "b": 1}


@pytest.mark.parametrize("end", ["grant", "busy", "cancel"])
async def test_call_stops_counting_when_its_wait_ends(server, broker, start, end):
    call = start(broker.lock("seat", max_waiting=1))
    request = await server.next(frames.Q)
    {"grant": lambda: request.grant(7), "busy": request.busy, "cancel": call.cancel}[end]()
    await asyncio.wait([call])
    assert counted(broker) == {}
    if end == "grant":
        call.result().detach()


async def test_call_counts_through_a_lost_connection(server, broker, start):
    start(broker.lock("seat", max_waiting=1))
    (await server.next(frames.Q)).session.end()
    (await server.next(frames.CANCEL)).not_held()
    await server.next(frames.Q)
    await refusal(broker.lock("seat", max_waiting=1))


async def test_reentry_is_not_refused(server, broker, start):
    server.answer = lambda request: request.grant(7)
    lock = broker.lock("seat", max_waiting=1, reentrant=True)
    async with lock as outer:
        server.answer = None
        start(broker.lock("seat", max_waiting=1))
        await server.next(frames.Q)
        async with lock as inner:
            assert inner is outer
        assert counted(broker) == {"seat": 1}
        server.answer = lambda request: request.released()


async def test_decorator_counts_each_formatted_key(server, broker):
    @broker.lock("seat/{number}", max_waiting=1)
    async def buy(number):
        pass

    calls = [asyncio.ensure_future(buy(number)) for number in (1, 2, 1)]
    assert isinstance(await failure(calls.pop()), QueueFull)
    assert counted(broker) == {"seat/1": 1, "seat/2": 1}
    for call in calls:
        call.cancel()
    await asyncio.wait(calls)


async def test_refusal_lets_the_loop_run(server, broker, start):
    start(broker.lock("seat", max_waiting=1))
    await server.next(frames.Q)
    ran = []
    asyncio.get_running_loop().call_soon(ran.append, True)
    with pytest.raises(QueueFull):
        async with broker.lock("seat", max_waiting=1):
            pass
    assert ran


async def test_hook_has_seen_a_refusal_when_it_is_raised(server, new_broker, start, patient):
    events = []
    lock = new_broker(server, on_event=events.append).lock("seat", max_waiting=1)
    start(lock)
    await server.next(frames.Q)
    await refusal(lock)
    seen = [(event.kind, event.outcome, event.keys) for event in events if event.key]
    assert seen == [("asked", "", ("seat",)), ("asked", "", ("seat",)), ("failed", "timeout", ("seat",))]


async def test_refusal_without_a_leader_reports_the_outage(new_server, new_broker, start, clock):
    server = await new_server(scripts_inspections=True, leader=None)
    lock = new_broker(server).lock("seat", max_waiting=1)
    start(lock)
    await clock.advance(3.5, server)
    error = pickle.loads(pickle.dumps(await refusal(lock)))
    assert isinstance(error, QueueFull)
    assert isinstance(error, Unavailable)
    assert error.unavailable
    assert "no leader" in str(error)


async def test_refusal_reports_a_frozen_leader_until_it_answers(server, broker, start, clock):
    lock = broker.lock("seat", max_waiting=1)
    unanswered = start(broker.lock("seat", max_waiting=1, wait=0.1))
    await server.next(frames.Q)
    for _ in range(4):
        await clock.jump(0.4)
    assert isinstance(await failure(unanswered), Unavailable)
    start(lock)
    await run_pending()
    assert (await refusal(lock)).unavailable
    server.keep_alive()
    await run_pending()
    assert not (await refusal(lock)).unavailable


async def test_other_errors_come_before_the_limit(server, broker, start):
    lock = broker.lock("seat", max_waiting=1)
    start(lock)
    await server.next(frames.Q)
    with pytest.raises(TicketError, match="would stall the event loop"):
        lock.acquire_sync()
    server.answer = lambda request: request.not_held()
    assert counted(broker) == {"seat": 1}
    closing = asyncio.ensure_future(broker.drain(5))
    await soon(lambda: broker._runtime.refusing)
    with pytest.raises(BrokerClosed):
        await lock.acquire()
    await closing


@pytest.mark.parametrize("value", [0, -1, 1.0, True, "1", [1]])
async def test_invalid_limit(broker, value):
    for create in KINDS.values():
        with pytest.raises(InvalidInputError, match="an integer of 1 or more") as caught:
            create(broker, max_waiting=value)
        assert caught.value.field == "max_waiting"


def test_threads_and_loops_share_the_count(threaded):
    counters, together = Counters(), threading.Barrier(12)

    def buy(number):
        together.wait()
        ticket = lock.acquire_sync() if number % 2 else asyncio.run(lock.acquire())
        return ticket.release_sync()

    with TicketBroker([threaded.address], on_event=counters) as broker, ThreadPoolExecutor(12) as pool:
        lock = broker.lock("key", max_waiting=3)
        with lock:
            ended = as_completed([pool.submit(buy, number) for number in range(12)], 30)
            assert {type(call.exception()) for call in itertools.islice(ended, 9)} == {QueueFull}
        assert [call.result() for call in ended] == [True] * 3
        assert (counters.waiting, counters.failed, counted(broker)) == (0, {"timeout": 9}, {})


FORKS = """
import os, sys, threading, time
from ticketing import TicketBroker

with TicketBroker([sys.argv[1]]) as broker:
    lock = broker.lock("key", max_waiting=1)
    with lock:
        waiter = threading.Thread(target=lambda: lock.acquire_sync().release_sync())
        waiter.start()
        while not broker._runtime.waiting.by_key:
            time.sleep(0.01)
        if (child := os.fork()) == 0:
            try:
                broker.lock("key", wait=0, max_waiting=1).acquire_sync()
            except Exception as error:
                print(type(error).__name__, flush=True)
            os._exit(0)
        os.waitpid(child, 0)
    waiter.join()
"""


def test_forked_child_starts_without_waiting_calls(threaded):
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", FORKS, threaded.address]
    assert subprocess.run(command, capture_output=True, timeout=60, check=True).stdout == b"LockTimeout\n"
