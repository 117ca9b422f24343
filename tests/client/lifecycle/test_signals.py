"""A signal handler raises at every point of entering and leaving a block.

Each time, the exception must reach the application, and the key must become free although the application keeps the
`Lock`, the ticket and the traceback.
"""

import _thread
import asyncio
import gc
import itertools
import signal
import socket
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from unittest import mock

import pytest

from tests.client.lifecycle.direct_steps import lent
from tests.support.client_steps import dispatcher_of
from tests.support.interrupts import Interrupted, Interrupter, arrives
from tests.support.lock_table import FakeLockTable
from ticketing import AccessDenied, Counters, TicketBroker
from ticketing.client.net import direct
from ticketing.client.net.socket_transport import _close_with
from ticketing.client.system.futures import post
from ticketing.protocol import frames


@pytest.fixture(autouse=True)
def collect_garbage():
    """An interrupted call can leave a socket or a coroutine behind, whose warning must not fail a later test."""
    yield
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        gc.collect()


def block(context, kept):
    with context as ticket:
        kept += [ticket]


def reentered(lock, kept):
    with lock:
        block(lock, kept)


async def async_block(context, kept):
    async with context as ticket:
        kept += [ticket]


def assert_released(threaded, broker, interrupter):
    try:
        broker.wait_ready_sync(5)  # the loop has run what the interrupted call posted
        threaded.wait_until(lambda: broker.settled_sync(5) and threaded.locks.holder(b"key") is None)
    except BaseException as error:
        error.add_note(f"after an exception at {interrupter.raised_in}")
        raise


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::ResourceWarning")
@pytest.mark.parametrize(
    ("route", "form", "error"),
    [
        *itertools.product(["direct", "handed over", "background"], ["with", "unconfirmed"], [TimeoutError]),
        ("direct", "reentered", KeyboardInterrupt),
        ("direct", "mutex", TimeoutError),
        ("background", "mutex", TimeoutError),
        ("direct", "decorator", KeyboardInterrupt),
        ("handed over", "with", KeyboardInterrupt),
        ("background", "with", RuntimeError),
    ],
)
def test_blocking_lock(threaded, monkeypatch, route, form, error):
    monkeypatch.setattr(direct, "DIAL_AFTER_CALLS", 10**9 if route == "background" else 1)
    monkeypatch.setattr(direct, "SECOND", 0)
    with TicketBroker([threaded.address], on_event=Counters()) as broker:
        lock = broker.lock("key", reentrant=form == "reentered", confirm_release=form != "unconfirmed")
        kept, decorated = [], lock(lambda: None)
        mutex = broker.mutex("key")
        work = {"reentered": lambda: reentered(lock, kept), "decorator": decorated}.get(
            form, lambda: block(mutex if form == "mutex" else lock, kept)
        )
        work()
        for point in itertools.count():
            if route != "background":
                monkeypatch.setattr(direct, "PATIENCE_MS", 10_000 if form != "unconfirmed" else 5)
                lent(threaded, broker)
            if route == "handed over":
                monkeypatch.setattr(direct, "PATIENCE_MS", 0)
            interrupter = Interrupter(point, error())
            kept.append(arrives(interrupter, lambda: interrupter.run(work)))  # noqa: B023
            if interrupter.raised_in is None:
                break
            assert_released(threaded, broker, interrupter)
            assert not lock._blocks, interrupter.raised_in
            assert not mutex._holds, interrupter.raised_in
            for connection in broker._runtime.direct.connections:
                if connection._lent and connection not in connection._free:
                    post(broker._runtime.shared.loop, connection.close, "as the next ticks would")
    assert point > 50


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("options", [{}, {"confirm_release": False}, {"cancel_on_loss": True}], ids=str)
async def test_async_lock(threaded, options):
    asyncio.get_running_loop().set_exception_handler(lambda *_: None)  # it reports tasks that it half created
    async with TicketBroker([threaded.address]) as broker:
        lock, kept, previous = broker.lock("key", **options), [], None
        await async_block(lock, kept)
        for point in itertools.count():
            interrupter = Interrupter(
                point, KeyboardInterrupt()
            )  # asyncio's transports catch any `Exception`
            try:
                async with asyncio.timeout(10):
                    await Interrupted(interrupter, async_block(lock, kept))
            except TimeoutError:
                pytest.fail(f"the client hangs after an exception at {previous}")
            except KeyboardInterrupt as error:
                previous = interrupter.raised_in
                kept.append(error)
            else:
                assert interrupter.raised_in is None, f"the exception was lost: {interrupter.raised_in}"
                break
            await asyncio.to_thread(assert_released, threaded, broker, interrupter)
            assert not lock._blocks, interrupter.raised_in
    assert point > 50


@pytest.mark.parametrize("awaited", [False, True])
def test_leaving_a_tickets_block(threaded, awaited):
    def leave():
        with ticket:
            sys.setprofile(interrupter)

    async def leave_async():
        async with ticket:
            sys.setprofile(interrupter)

    def work():
        try:
            leave_async().send(None) if awaited else leave()
        finally:
            sys.setprofile(None)

    with TicketBroker([threaded.address]) as broker:
        for point in range(4 if awaited else 20):
            ticket, interrupter = broker.lock("key").acquire_sync(), Interrupter(point, TimeoutError())
            error = arrives(interrupter, work)
            assert_released(threaded, broker, interrupter)
            assert error is interrupter.error


def test_real_signal_as_the_block_ends(threaded, new_lock):
    """`in` runs the search in C, so Python handles the signal only on the first instruction of the exit method."""

    def expire(*_):
        raise TimeoutError

    def work():
        with lock:
            return 0 in signals

    previous = signal.signal(signal.SIGUSR1, expire)
    try:
        with TicketBroker([threaded.address]) as broker:
            lock, signals = new_lock(broker, "key"), map(_thread.interrupt_main, [signal.SIGUSR1])
            with pytest.raises(TimeoutError) as caught:
                work()
            assert [entry.name for entry in caught.traceback[-2:]] == ["_exit", "expire"]
            threaded.wait_until(lambda: threaded.locks.holder(b"key") is None)
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_collected_generator_keeps_the_lock_until_its_block_ends(threaded, new_lock):
    def steps():
        with lock:
            try:
                yield
            finally:
                assert broker.settled_sync(5)
                holders.append(threaded.locks.holder(b"key"))

    with TicketBroker([threaded.address]) as broker:
        lock, holders, cycle = new_lock(broker, "key"), [], [steps()]
        next(cycle[0])
        gc.disable()  # The background thread must not be the one that collects it.
        try:
            cycle.append(cycle)
            del cycle
            gc.collect()
        finally:
            gc.enable()
        assert (holders, threaded.locks.holder(b"key")) == ([1], None)


def test_looking_up_the_exit_method_ends_no_block(threaded):
    with TicketBroker([threaded.address]) as broker, (lock := broker.lock("key")) as ticket:
        assert callable(lock.__exit__)
        assert callable(ticket.__exit__)
        assert ticket.extend_sync()


def test_failed_release_is_not_mistaken_for_an_interrupted_exit(threaded):
    with TicketBroker([threaded.address]) as broker:
        ticket = broker.acquire_sync("key", 5, 30, 0)
        threaded.server.answer = lambda request: request.denied()
        with pytest.raises(AccessDenied), ticket:
            pass
    assert len(threaded.server.log) == 2


def test_a_collected_transport_closes_its_socket_without_running_python_code():
    """A signal handler could run inside such code, and Python would discard its exception."""
    owner, calls = threading.Event(), []
    with socket.socket() as sock:
        _close_with(owner, sock)
        sys.setprofile(lambda frame, event, _: calls.append(frame) if event == "call" else None)
        del owner
        sys.setprofile(None)
        assert (sock.fileno(), calls) == (-1, [])


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_limited_call_leaves_no_count(threaded, new_lock):
    with TicketBroker([threaded.address], direct_connections=0) as broker:
        lock = new_lock(broker, "key", max_waiting=1)
        block(lock, [])
        for point in itertools.count():
            interrupter = Interrupter(point, KeyboardInterrupt())
            arrives(interrupter, lambda: interrupter.run(block, lock, []))  # noqa: B023
            assert broker._runtime.waiting.by_key == {}, interrupter.raised_in
            if interrupter.raised_in is None:
                break
        with ThreadPoolExecutor(1) as pool:
            pool.submit(block, lock, []).result(30)  # would hang if this thread had kept the counts' lock


@pytest.mark.parametrize("error", [KeyboardInterrupt, TimeoutError])
@pytest.mark.parametrize("count", [1, 2], ids=["written at once", "batch"])
async def test_interrupted_write_still_sends_every_release(new_server, new_broker, clock, count, error):
    server = await new_server()
    locks, broker = FakeLockTable(server), new_broker(server)
    for point in itertools.count():
        tickets = [await broker.lock(f"{point}/{each}").acquire() for each in range(count)]
        session, interrupter = dispatcher_of(broker).pool.leader_session, Interrupter(point, error())
        # The test runs the batch's flush itself, because a second one from the loop would hide a loss.
        outbox = session._outbox
        outbox.alone, outbox._flush_due = count == 1, count > 1
        with mock.patch.object(outbox, "_write", partial(interrupter.run, outbox._write)), suppress(error):
            for ticket in tickets:
                ticket.close()
            session.flush()
        await clock.advance(0.2, server)
        session._check_deadlines(clock.now_ns())
        assert await broker.settled(1), interrupter.raised_in
        assert not any(locks.holder(ticket.key.encode()) for ticket in tickets)
        if interrupter.raised_in is None:
            break
    assert point > 5


async def test_ctrl_c_in_a_sent_acquire_does_not_become_a_cancellation(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    call = broker.acquire("key", 5, 30, 0)
    call.send(None)
    await server.next(frames.Q)
    with pytest.raises((KeyboardInterrupt, asyncio.CancelledError)) as caught:
        call.throw(KeyboardInterrupt)
    assert caught.type is KeyboardInterrupt
    (await server.next(frames.CANCEL)).released()
