"""The parts of the holder's contract that the shared scenarios cannot see, and its blocking forms."""

import asyncio
import contextvars
import gc
import logging
import pickle
import sys
import threading
import time
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.client.lifecycle.direct_steps import intercept, lent, on_server, pair
from tests.support.client_steps import dispatcher_of, failure, held, two_nodes
from tests.support.fake_server import DOMAIN, run_pending
from tests.support.lock_table import FakeLockTable
from tests.support.waiting import soon
from ticketing.client import (
    BrokerClosed,
    Indeterminate,
    InvalidInputError,
    LockTimeout,
    NotConnected,
    ServerBusy,
    TicketBroker,
    TicketError,
    Unavailable,
)
from ticketing.client.system.reporter import flush_reports
from ticketing.protocol import frames

request_id = contextvars.ContextVar("request_id", default=None)


@pytest.mark.parametrize(
    ("error", "kind", "unavailable"),
    [
        (LockTimeout("held"), "timeout", False),
        (Unavailable("no leader"), "timeout", True),
        (NotConnected("no leader"), "not_connected", True),
        (Indeterminate("closing", unavailable=False), "indeterminate", False),
        (ServerBusy("no majority", unavailable=True), "busy", True),
        (TicketError("io", "no response", unavailable=True), "io", True),
    ],
)
def test_an_application_can_construct_and_pickle_errors(error, kind, unavailable):
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), copy.kind, copy.unavailable, str(copy)) == (
        type(error),
        kind,
        unavailable,
        str(error),
    )


# --- Bounded waits


@pytest.mark.parametrize(("method", "error"), [("lock", Unavailable), ("acquire", Indeterminate)])
async def test_a_silent_leader_gets_half_a_second(new_server, new_broker, clock, method, error):
    server = await new_server(scripts_inspections=True)
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    call = asyncio.ensure_future(
        broker.lock("key", wait=0.1).acquire() if method == "lock" else broker.acquire("key", 0.1, 30, 0)
    )
    await server.next()
    await clock.jump(0.1)
    await clock.jump(0.4)
    assert not call.done()
    await clock.jump(0.11)
    await run_pending()
    assert call.done()
    assert (type(raised := await failure(call)), raised.unavailable) == (error, True)
    (await server.next(frames.CANCEL)).not_held()


async def test_a_call_that_is_cancelled_during_the_check_cancels_its_request(new_server, new_broker, clock):
    server = await new_server(scripts_inspections=True)
    broker = new_broker(server)
    ticket = await held(server, broker)
    call = asyncio.ensure_future(broker.lock("other", wait=0.5).acquire())
    sent = await server.next()
    await clock.jump(0.8)
    extension = asyncio.ensure_future(ticket.extend())
    (await server.next(frames.EXTEND)).extended()  # A leader that serves others gets a check.
    assert await extension
    ticket.detach()
    await clock.jump(0.25)
    await server.next(frames.INSPECT)
    call.cancel()
    cancel = await server.next(frames.CANCEL)
    assert cancel.ident == sent.ident
    cancel.released()
    await asyncio.wait([call])
    assert call.cancelled()


def test_a_wait_on_a_direct_connection_ends_although_the_leader_is_silent(threaded, monkeypatch):
    with TicketBroker([threaded.address]) as broker:
        monkeypatch.setattr("ticketing.client.net.direct.TICK_S", 60)
        with monkeypatch.context() as patch:  # A slow warm-up would give the connection to the loop.
            patch.setattr("ticketing.client.net.direct.PATIENCE_MS", 10_000)
            direct = lent(threaded, broker)
        unanswered = intercept(threaded, frames.Q)
        with pytest.raises(LockTimeout) as caught:
            pair(broker, wait=0.1)
        assert caught.value.unavailable
        assert unanswered[0].session is direct


async def test_a_long_wait_is_one_call_to_the_event_hook(new_server, new_broker, clock, patient):
    server, events = await new_server(), []
    broker = new_broker(server, on_event=events.append)
    call = asyncio.ensure_future(broker.lock("key", wait=None).acquire())
    (await server.next(frames.Q)).timeout()
    (await server.next(frames.Q)).session.end()
    (await server.next(frames.CANCEL)).not_held()
    (await server.next(frames.Q)).grant(7)
    (await call).detach()
    assert [event.kind for event in events if event.key] == ["asked", "acquired", "ended"]


async def test_a_try_lock_is_not_refused_by_the_unseen_grant_of_the_last_one(new_server, new_broker):
    server = await new_server()
    lock = new_broker(server).lock("key", wait=0)
    call = asyncio.ensure_future(lock.acquire())
    (await server.next(frames.Q)).session.end()
    assert (await failure(call)).kind == "indeterminate"
    cancel = await server.next(frames.CANCEL)
    call = asyncio.ensure_future(lock.acquire())
    (await server.next(frames.Q)).timeout()
    await run_pending()
    cancel.released()
    (await server.next(frames.Q)).grant(8)
    (await call).detach()


# --- Upkeep


async def test_a_release_goes_out_when_a_session_in_doubt_turns_out_to_be_the_leaders(
    new_server, new_broker, clock
):
    first, second, broker = await two_nodes(new_server, new_broker)
    ticket = await held(first, broker)
    await first.stop()
    second.silent = True  # no replacement opens
    await clock.jump(4.1)
    ticket.close()
    await run_pending()
    await clock.jump(0.1)
    pool = dispatcher_of(broker).pool
    (session,) = pool.sessions
    assert session.health.in_doubt
    pool.leader_hinted(session, second.address)  # a hint that was read after a freeze ends no doubt
    await run_pending()
    assert [request.opcode for request in second.log] == [frames.RELEASE]
    second.log[0].released()


# --- Held


async def test_a_ticket_has_no_time_left_once_its_release_has_begun(new_server, new_broker):
    server = await new_server()
    ticket = await held(server, new_broker(server))
    ticket.close()
    assert ticket.conservative_remaining() == 0
    (await server.next(frames.RELEASE)).released()


async def test_a_standalone_node_that_had_no_domain_is_dialled_again(new_server, new_broker):
    server = await new_server(standalone=True, domain=None)
    broker = new_broker(server)
    assert not await broker.wait_ready(0.05)
    server.domain = DOMAIN
    ticket = await held(server, broker)
    assert ticket.domain == DOMAIN
    ticket.detach()


# --- Elections and draining


def test_a_blocking_leader_is_told_to_stop_and_stands_again(threaded):
    tokens = []

    def work(ticket, stop):
        tokens.append(ticket.token)
        if len(tokens) == 3:
            return "done"
        freed = threading.Event()
        on_server(threaded, lambda: (threaded.locks.free(b"key"), freed.set()))
        assert freed.wait(20)
        if len(tokens) == 1:  # the client notices the loss
            assert not ticket.extend_sync()
            stopped.append(stop.wait(20))
            return "cut short"
        raise RuntimeError("the database refused the fencing token")

    stopped = []
    with TicketBroker([threaded.address]) as broker:
        assert broker.lead_sync("key", work) == "done"
    assert (tokens, stopped) == ([1, 2, 3], [True])
    assert threaded.locks.holder(b"key") is None
    threaded.wait_until(lambda: all(each.name != "ticketing-election" for each in threading.enumerate()))


@pytest.mark.parametrize("drains", [False, True])
def test_closing_or_draining_stops_a_blocking_leader_and_frees_its_key(threaded, monkeypatch, drains):
    monkeypatch.setattr("ticketing.client.runtime.shutdown.STEP_DOWN_S", 4)  # for a busy machine
    leading, stopped = threading.Event(), []

    def work(_ticket, stop):
        leading.set()
        stopped.append(stop.wait(20))

    with ThreadPoolExecutor(1) as pool, TicketBroker([threaded.address]) as broker:
        election = pool.submit(broker.lead_sync, "key", work, lease=250)
        assert leading.wait(20)
        if drains:
            assert broker.drain_sync(60)
        else:
            broker.close()
        assert threaded.locks.holder(b"key") is None
        with pytest.raises(BrokerClosed):
            election.result()
    assert stopped == [True]


async def test_closing_lets_a_leader_on_the_same_loop_release(threaded, monkeypatch):
    monkeypatch.setattr("ticketing.client.runtime.shutdown.STEP_DOWN_S", 4)
    leading = asyncio.Event()

    async def work(_ticket):
        leading.set()
        await asyncio.Event().wait()

    async with TicketBroker([threaded.address]) as broker:
        election = asyncio.create_task(broker.lead("key", work))
        await leading.wait()
    assert threaded.locks.holder(b"key") is None
    with pytest.raises(BrokerClosed):
        await election


async def test_a_timeout_around_an_election_ends_it_and_releases_the_key(new_server, new_broker):
    server = await new_server()
    locks = FakeLockTable(server)

    async def work(_ticket):
        scope.reschedule(0)
        await asyncio.Event().wait()

    with pytest.raises(TimeoutError):
        async with asyncio.timeout(None) as scope:
            await new_broker(server).lead("key", work)
    assert locks.holder(b"key") is None


def test_draining_ends_a_waiter_on_a_direct_connection_and_allows_re_entry(threaded):
    with ThreadPoolExecutor(2) as pool, TicketBroker([threaded.address]) as broker:
        lent(threaded, broker)
        with broker.lock("key") as ticket:
            waiter = pool.submit(pair, broker)
            threaded.wait_until(lambda: threaded.locks.waiting(b"key"))
            drained = pool.submit(broker.drain_sync, 60)
            assert (waiter.exception().kind, waiter.exception().unavailable) == ("indeterminate", False)
            with pytest.raises(BrokerClosed):
                pair(broker, "other")
            assert pair(broker, reentrant=True) == ticket.token
            assert not drained.done()
        assert drained.result()
    assert threaded.locks.holder(b"key") is None


async def test_draining_waits_for_no_detached_lost_or_dropped_ticket(new_server, new_broker):
    server = await new_server()
    locks, broker = FakeLockTable(server), new_broker(server)
    dropped = await asyncio.create_task(broker.acquire("dropped", 5, 30, 0))  # Its task has ended.
    detached, lost = [await broker.acquire(key, 5, 30, 0) for key in ("detached", "lost")]
    detached.detach()
    locks.free(b"lost")
    assert not await lost.extend()
    with pytest.warns(ResourceWarning):
        del dropped
    assert await broker.drain(20)
    assert locks.holder(b"dropped") is None
    assert await broker.drain(20)


async def test_an_unused_broker_drains_at_once_and_refuses_unusable_work():
    broker = TicketBroker(["127.0.0.1:1"])
    with pytest.raises(InvalidInputError, match="work: expected a callable"):
        await broker.lead("key", None)
    with pytest.raises(InvalidInputError, match="use `await broker"):
        broker.lead_sync("key", asyncio.sleep)
    assert await broker.drain(60)
    with pytest.raises(BrokerClosed):
        await broker.lock("key").acquire()


# --- Hooks, log records and contexts


def test_a_hook_that_exits_strands_no_event(threaded):
    kinds = []

    def hook(event):
        kinds.append(event.kind)
        sys.exit(1)

    with TicketBroker([threaded.address], on_event=hook) as broker:
        pair(broker)
    assert {"asked", "acquired", "ended", "session_ended"} <= set(kinds)


def test_events_have_the_context_and_time_of_their_call(threaded):
    seen = []

    def serve(name):
        request_id.set(name)
        began = time.time()
        with broker.lock(name) as ticket:
            ticket.extend_sync()
        return began, time.time()

    with TicketBroker(
        [threaded.address], on_event=lambda event: seen.append((event, request_id.get()))
    ) as broker:
        spans = {name: contextvars.Context().run(serve, name) for name in ("first", "second")}
    assert [(event.kind, context) for event, context in seen if event.key] == [
        (kind, name) for name in spans for kind in ("asked", "acquired", "extended", "ended")
    ]
    assert all(spans[event.key][0] <= event.time <= spans[event.key][1] for event, _ in seen if event.key)
    assert {context for event, context in seen if not event.key} == {None}
    assert len(seen[0][0]) == 4  # programs unpack it


@pytest.mark.parametrize("blocking", [False, True])
async def test_a_broker_does_not_keep_the_context_of_its_first_call(threaded, blocking):
    class Request:
        pass

    async def serve():
        request_id.set(request := Request())
        if blocking:
            await asyncio.to_thread(pair, broker)
        else:
            async with broker.lock("key"):
                pass
        return weakref.ref(request)

    # On free-threaded builds, a pool's thread keeps the context in which it was started.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    await asyncio.to_thread(int)
    async with TicketBroker([threaded.address]) as broker:
        request = await asyncio.create_task(serve())
        await soon(lambda: gc.collect() >= 0 and request() is None)


@pytest.mark.parametrize("adapted", [False, True])
def test_a_log_record_has_the_time_thread_and_line_of_its_call(adapted):
    records, resume = [], threading.Event()
    logger = logging.Logger("slow")  # noqa: LOG001 - apart from the other tests' loggers
    logger.addFilter(lambda record: records.append(record) or not resume.wait(20))
    given = logging.LoggerAdapter(logger, {"tenant": "a"}) if adapted else logger
    began = time.time()
    for _ in range(2):
        TicketBroker(["127.0.0.1:1"], tls="insecure-skip-verify", logger=given)
    returned = time.time()
    resume.set()
    flush_reports()
    assert len(records) == 2
    for record in records:
        assert began <= record.created <= returned
        assert (record.threadName, record.filename, record.funcName) == ("MainThread", "tls.py", "context")
        assert getattr(record, "tenant", None) == ("a" if adapted else None)
