"""A broker that is left: dropped, closed twice, or in a loop that ends. What its holders gave back by then is sent."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import gc
import logging
import subprocess
import sys
import threading
import warnings
import weakref
from collections.abc import Iterator

import pytest

from tests.client.conftest import MakeBroker, MakeServer
from tests.client.scripted import Asked, Time, turns, until
from tests.client.test_bridge import Serving
from tests.client.test_release import held
from ticketing.client import Ticket, TicketBroker, TicketError, TicketErrorKind, bridge
from ticketing.client.net.retries import RetryQueue
from ticketing.client.net.session import Session
from ticketing.protocol import frames
from ticketing.units import SECOND

KEYS = [f"key-{number}" for number in range(6)]


@pytest.fixture
def serving() -> Iterator[Serving]:
    serving = Serving()
    yield serving
    serving.stop()


def nothing_is_held(serving: Serving) -> bool:
    return all(serving.locks.holder(key.encode()) is None for key in KEYS)


async def test_releases_queued_in_the_turn_in_which_the_broker_is_left_are_written(
    new_server: MakeServer, new_broker: MakeBroker
) -> None:
    server = await new_server()
    broker = new_broker(server)
    tickets = [await held(server, broker, token) for token in range(1, 7)]
    cluster = broker._cluster
    assert cluster is not None
    for ticket in tickets:
        ticket.close()
    cluster.stop()
    released = [(await server.next(frames.RELEASE)).ident for _ in tickets]
    assert sorted(released) == list(range(1, 7))


async def test_an_acquire_queued_in_that_turn_is_not(new_server: MakeServer, new_broker: MakeBroker) -> None:
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, 3)
    cluster = broker._cluster
    assert cluster is not None
    waiting = [asyncio.ensure_future(broker.acquire(key, 5, 30, 0)) for key in KEYS]
    asyncio.get_running_loop().call_soon(ticket.close)
    asyncio.get_running_loop().call_soon(cluster.stop)
    await asyncio.gather(*waiting, return_exceptions=True)
    await turns()
    sent = [asked.key for asked in server.log if asked.opcode == frames.Q]
    cancelled = [asked.key for asked in server.log if asked.opcode == frames.CANCEL]
    assert sent[1:] == cancelled == [b"key-0"]
    assert server.log[-1].ident == 3 or server.log[-2].ident == 3


def test_a_function_that_forgets_broker_and_tickets_leaves_no_key_held(serving: Serving) -> None:
    def work() -> list[Ticket]:
        broker = TicketBroker([serving.address])
        return [broker.acquire_sync(key, 5, 30, 0) for key in KEYS]

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        assert len(work()) == len(KEYS)
        gc.collect()
        serving.wait_until(lambda: not serving.server.sessions)
    assert nothing_is_held(serving)


FORGETFUL = """
import sys
from ticketing.client import TicketBroker

def work():
    broker = TicketBroker([sys.argv[1]])
    return [broker.acquire_sync(f"key-{number}", 5, 30, 0) for number in range(6)]

work()
"""


def test_a_program_that_forgets_broker_and_tickets_as_its_last_step_leaves_no_key_held(
    serving: Serving,
) -> None:
    done = subprocess.run([sys.executable, "-c", FORGETFUL, serving.address], check=False, timeout=30)
    assert done.returncode == 0
    serving.wait_until(lambda: not serving.server.sessions)
    assert nothing_is_held(serving)


async def test_a_release_from_another_loop_keeps_no_broker_once_it_is_answered(serving: Serving) -> None:
    broker = TicketBroker([serving.address])
    ticket = await asyncio.to_thread(broker.acquire_sync, "key-0", 5, 30, 0)
    gc.disable()
    try:
        assert await ticket.release() is True
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", ResourceWarning)
            left = weakref.ref(broker)
            del broker, ticket
            for _ in range(100):
                if left() is None:
                    break
                await asyncio.sleep(0.01)
        assert left() is None
    finally:
        gc.enable()
    serving.wait_until(lambda: not serving.server.sessions)


async def test_while_a_broker_closes_what_is_held_can_still_be_given_back(
    new_server: MakeServer, new_broker: MakeBroker
) -> None:
    server = await new_server()
    broker = new_broker(server)
    first, second, third, fourth = [await held(server, broker, token) for token in range(1, 5)]
    first.close()
    last = await server.next(frames.RELEASE)
    closing = asyncio.ensure_future(broker.aclose())
    await turns()
    releases = [
        asyncio.ensure_future(second.release()),
        asyncio.ensure_future(asyncio.to_thread(third.release_sync)),
    ]
    for _ in releases:
        (await server.next(frames.RELEASE)).released()
    assert [await release for release in releases] == [True, True]
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        del fourth
        gc.collect()
    asked = await server.next(frames.RELEASE)
    assert asked.ident == 4
    for call in (broker.acquire("key", 5, 30, 0), broker.wait_ready(5)):
        with pytest.raises(TicketError) as caught:
            await call
        assert caught.value.kind == TicketErrorKind.CLOSED
    assert not closing.done()
    asked.released()
    last.released()
    await closing


async def test_a_request_answered_v_is_not_asked_again_once_the_broker_closes(
    new_server: MakeServer, new_broker: MakeBroker, clock: Time, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ticketing.client.acquire.retry_pause_ns", lambda _: SECOND)
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    call = asyncio.ensure_future(broker.acquire("key", 100, 200, 0))
    for _ in range(2):
        (await server.next(frames.Q)).not_leading()
        server.tell(frames.encode_leader(server.address))
    await turns()
    ticket.close()
    closing = asyncio.ensure_future(broker.aclose())
    release = await server.next(frames.RELEASE)
    await clock.jump(1.1)
    with pytest.raises(TicketError) as caught:
        await call
    assert caught.value.kind == TicketErrorKind.CLOSED
    assert server.quiet
    release.released()
    await closing


async def test_a_grant_that_is_read_as_the_broker_closes_is_given_back(
    new_server: MakeServer, new_broker: MakeBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    call = asyncio.ensure_future(broker.acquire("key", 100, 200, 0))
    asked = await server.next(frames.Q)
    closing: list[asyncio.Future[None]] = []
    granted = Session._on_grant

    def and_closed(session: Session, reply: tuple[int, int, int, int, bytes], now: int) -> None:
        granted(session, reply, now)
        assert broker._cluster is not None
        broker._cluster.refuse_acquires()  # before the caller has its turn, as where the close was next in line
        closing.append(asyncio.ensure_future(broker.aclose()))

    monkeypatch.setattr(Session, "_on_grant", and_closed)
    asked.grant(9)
    release = await server.next(frames.RELEASE)
    assert release.ident == 9
    release.released()
    with pytest.raises(TicketError) as caught:
        await call
    assert caught.value.kind == TicketErrorKind.INDETERMINATE
    await closing[0]


OUTLIVING = """
import sys, threading
from ticketing.client import TicketBroker, TicketError

broker = TicketBroker([sys.argv[1]])
entered = threading.Event()

def work():
    with broker.acquire_sync("key-0", 5, 200, 0):
        entered.set()
        threading.main_thread().join()  # returns once the interpreter has begun to end
        try:
            broker.acquire_sync("key-1", 5, 200, 0)
        except TicketError as error:
            print(error.kind)
    print("released")

threading.Thread(target=work).start()
entered.wait()
"""


def test_a_thread_that_outlives_the_main_thread_releases_what_it_holds_and_acquires_no_more(
    serving: Serving,
) -> None:
    script = [sys.executable, "-X", "dev", "-c", OUTLIVING, serving.address]
    done = subprocess.run(script, check=False, timeout=30, capture_output=True, text=True)
    assert (done.returncode, done.stdout.split(), done.stderr) == (0, ["closed", "released"], "")
    serving.wait_until(lambda: not serving.server.sessions)
    assert nothing_is_held(serving)


POOL = """
import sys, time
from ticketing.client import TicketBroker
from concurrent.futures import ThreadPoolExecutor

broker = TicketBroker([sys.argv[1]])
ticket = broker.acquire_sync("key-0", 5, 200, 0)
waiting = ThreadPoolExecutor(1).submit(broker.acquire_sync, "key-0", 100, 200, 0)
while not waiting.running():
    time.sleep(0.01)
"""


def test_the_workers_of_a_pool_keep_no_program_that_ends_waiting(serving: Serving) -> None:
    """Their pool joins them at the interpreter's end, whichever module was imported first."""
    answer = serving.server.answer
    assert answer is not None

    def beat() -> None:
        serving.server.keep_alive()
        asyncio.get_running_loop().call_later(1, beat)

    def first(request: Asked) -> None:
        serving.server.answer = answer
        beat()
        answer(request)

    serving.server.answer = first
    subprocess.run([sys.executable, "-c", POOL, serving.address], check=True, timeout=30)


FORKED = """
import multiprocessing, sys
from ticketing.client import TicketBroker

broker = TicketBroker([sys.argv[1]])

def work():
    for ticket in [broker.acquire_sync(f"key-{number}", 5, 30, 0) for number in range(6)]:
        ticket.close()

process = multiprocessing.get_context("fork").Process(target=work)
process.start()
process.join()
"""


def test_a_process_of_multiprocessing_ends_once_its_releases_are_answered(serving: Serving) -> None:
    """It calls nothing that was registered with `atexit` before the fork."""
    asked = serving.server.answer
    assert asked is not None
    answers: list[Asked] = []

    def late(request: Asked) -> None:
        answers.append(request)
        if request.opcode != frames.RELEASE:
            asked(request)
        elif len(answers) == 2 * len(KEYS):
            # Only now, and a turn later: whoever does not wait for it is gone by then.
            for release in answers[len(KEYS) :]:
                asyncio.get_running_loop().call_later(0.2, asked, release)

    serving.server.answer = late
    subprocess.run([sys.executable, "-c", FORKED, serving.address], check=True, timeout=30)
    assert nothing_is_held(serving)


async def test_a_block_that_outlives_the_main_thread_is_extended_as_before(
    new_server: MakeServer, new_broker: MakeBroker, clock: Time
) -> None:
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(broker.acquire("key", 5, 30, 0, auto_extend=True))
    (await server.next(frames.Q)).grant(1)
    async with await call as ticket:
        cluster = broker._cluster
        assert cluster is not None
        cluster.refuse_acquires()  # as at the interpreter's exit
        await clock.pass_by(11, server)
        (await server.next(frames.EXTEND)).extended()
        await turns()
        assert ticket.conservative_remaining() > 25
        server.answer = Asked.released


async def test_two_who_close_at_once_are_both_done_with_the_last_answer(
    new_server: MakeServer, new_broker: MakeBroker, clock: Time
) -> None:
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    ticket.close()
    asked = await server.next(frames.RELEASE)
    closing = [asyncio.ensure_future(broker.aclose()) for _ in range(2)]
    await turns()
    assert not any(call.done() for call in closing)
    asked.released()
    async with asyncio.timeout(2):
        await asyncio.gather(*closing)
    assert await ticket.release() is True


async def test_a_close_that_is_cancelled_ends_all_at_once_and_the_other_one_without_an_error(
    new_server: MakeServer, new_broker: MakeBroker
) -> None:
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    ticket.close()
    await server.next(frames.RELEASE)
    closing = [asyncio.ensure_future(broker.aclose()) for _ in range(2)]
    await turns()
    closing[0].cancel()
    await closing[1]
    with pytest.raises(asyncio.CancelledError):
        await closing[0]
    await turns()
    assert not server.open_sessions


def test_tasks_that_are_cancelled_with_their_loop_give_back_what_they_hold(
    serving: Serving, caplog: pytest.LogCaptureFixture
) -> None:
    """The broker is nobody's to close: `asyncio.run` cancels its connections in any order with those who hold."""
    brokers = []

    async def hold(broker: TicketBroker, key: str, held: asyncio.Event) -> None:
        async with await broker.acquire(key, 5, 30, 0):
            held.set()
            await asyncio.get_running_loop().create_future()

    async def work() -> None:
        broker = TicketBroker([serving.address])
        brokers.append(broker)
        events = [asyncio.Event() for _ in KEYS]
        pairs = zip(KEYS, events, strict=True)
        holding = [asyncio.ensure_future(hold(broker, key, event)) for key, event in pairs]
        await asyncio.gather(*(event.wait() for event in events))
        assert not any(call.done() for call in holding)

    with caplog.at_level(logging.ERROR, "asyncio"):
        asyncio.run(work())
        brokers.clear()
        gc.collect()
    assert not caplog.records
    serving.wait_until(lambda: not serving.server.sessions)
    assert nothing_is_held(serving)


async def test_a_close_on_another_loop_ends_the_broker_s_thread_though_it_is_cancelled(
    serving: Serving,
) -> None:
    before = set(threading.enumerate())
    broker = TicketBroker([serving.address])
    ticket = await asyncio.to_thread(broker.acquire_sync, "key-0", 5, 30, 0)
    (thread,) = [t for t in set(threading.enumerate()) - before if t.name == "ticketing-loop"]
    for session in serving.server.sessions:
        session.mute = True
    ticket.close()
    closing = asyncio.ensure_future(broker.aclose())
    await turns()
    closing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await closing
    thread.join(5)
    assert not thread.is_alive()


async def test_a_socket_is_known_to_a_fork_before_it_is_connected(new_server: MakeServer) -> None:
    server = await new_server()
    loop = asyncio.get_running_loop()
    connect = loop.sock_connect
    known: list[bool] = []
    with pytest.MonkeyPatch.context() as patch:

        async def watched(sock: object, address: object) -> None:
            cluster = broker._cluster
            assert cluster is not None
            known.append(any(one._socket is sock for one in cluster.pool.connections))
            await connect(sock, address)  # type: ignore[arg-type]

        patch.setattr(loop, "sock_connect", watched)
        async with TicketBroker([server.address]) as broker:
            assert await broker.wait_ready(5)
    assert known
    assert all(known)


def test_a_thread_does_not_wait_for_a_loop_that_nobody_runs(
    serving: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bridge, "_POLL_S", 0.01)
    monkeypatch.setattr(bridge, "_STOPPED_S", 0.05)
    loop = asyncio.new_event_loop()
    with contextlib.closing(loop):
        broker = TicketBroker([serving.address])
        loop.run_until_complete(broker.wait_ready(5))
        call: bridge.Call[bool] = bridge.Call(loop, lambda: broker.wait_ready(5), None)
        with pytest.raises(TicketError, match="stopped running; nothing was sent") as caught:
            call.wait()
        assert caught.value.kind == TicketErrorKind.CLOSED
        loop.run_until_complete(broker.aclose())


class Elsewhere:
    """A thread that waits for a held key, by a blocking call or on a loop of its own, and what it is told."""

    def __init__(self, broker: TicketBroker, blocking: bool) -> None:
        self.told: BaseException | None = None
        self._broker = broker
        self.thread = threading.Thread(target=self._block if blocking else lambda: asyncio.run(self._wait()))

    async def begin(self, serving: Serving) -> None:
        self.thread.start()
        await until(lambda: serving.locks.waiting(b"key") == 1)

    def _block(self) -> None:
        try:
            self._broker.acquire_sync("key", 100, 30, 0)
        except BaseException as error:
            self.told = error

    async def _wait(self) -> None:
        try:
            await self._broker.acquire("key", 100, 30, 0)
        except BaseException as error:
            self.told = error


@pytest.mark.parametrize("blocking", [True, False], ids=["blocking", "loop"])
@pytest.mark.parametrize("closes", [True, False], ids=["closes", "stops"])
def test_who_waits_elsewhere_is_told_when_the_broker_s_loop_is_left(
    serving: Serving, monkeypatch: pytest.MonkeyPatch, blocking: bool, closes: bool
) -> None:
    """What was sent has no answer: `closed` would say that nothing was."""
    monkeypatch.setattr(bridge, "_POLL_S", 0.01)
    monkeypatch.setattr(bridge, "_HOP_POLL_S", 0.01)
    monkeypatch.setattr(bridge, "_STOPPED_S", 0.05)

    def work() -> BaseException | None:
        loop = asyncio.new_event_loop()
        broker = TicketBroker([serving.address])
        ticket = loop.run_until_complete(broker.acquire("key", 5, 200, 0))
        waiting = Elsewhere(broker, blocking)
        loop.run_until_complete(waiting.begin(serving))
        if closes:
            loop.close()
        waiting.thread.join(10)
        assert not waiting.thread.is_alive()
        if closes:
            # Bound anew it knows of that request, which may be granted yet.
            assert not broker.settled_sync(0)
            broker.close()
        else:
            assert loop.run_until_complete(ticket.release())
            loop.run_until_complete(broker.aclose())
            loop.close()
        return waiting.told

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        told = work()  # a loop that is closed like this leaves sockets behind
        gc.collect()
    assert isinstance(told, TicketError)
    assert told.kind == TicketErrorKind.INDETERMINATE


@pytest.mark.parametrize("blocking", [True, False], ids=["blocking", "loop"])
def test_who_waits_elsewhere_is_not_cancelled_with_the_tasks_of_the_broker_s_loop(
    serving: Serving, blocking: bool
) -> None:
    """A task group takes a `CancelledError` that nobody asked for as no failure at all."""
    broker = TicketBroker([serving.address])
    waiting = Elsewhere(broker, blocking)

    async def work() -> Ticket:
        ticket = await broker.acquire("key", 5, 200, 0)
        await waiting.begin(serving)
        return ticket

    ticket = asyncio.run(work())
    waiting.thread.join(10)
    assert isinstance(waiting.told, TicketError)
    assert not isinstance(waiting.told, asyncio.CancelledError)
    assert waiting.told.kind == TicketErrorKind.INDETERMINATE
    assert ticket.release_sync()
    broker.close()


def test_a_release_that_was_sent_as_its_loop_is_left_is_not_told_as_never_sent(
    serving: Serving, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = TicketBroker([serving.address])
    told: list[BaseException] = []

    def release(ticket: Ticket) -> None:
        try:
            ticket.release_sync()
        except BaseException as error:
            told.append(error)

    async def work() -> threading.Thread:
        ticket = await broker.acquire("key", 5, 30, 0)
        thread = threading.Thread(target=release, args=[ticket])
        thread.start()
        await until(lambda: serving.locks.holder(b"key") is None)
        return thread

    with monkeypatch.context() as patch:
        patch.setattr(RetryQueue, "finish", lambda *_: None)  # its answer comes too late
        asyncio.run(work()).join(10)
    broker.close()
    assert isinstance(told[0], TicketError)
    assert told[0].kind == TicketErrorKind.IO


def test_an_outcome_that_comes_as_a_poll_ends_is_the_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bridge, "_POLL_S", 0.0)

    class Late(concurrent.futures.Future[bool]):
        """Has its result between the end of a wait for it and the next look."""

        def result(self, timeout: float | None = None) -> bool:
            try:
                return super().result(timeout)
            except concurrent.futures.TimeoutError:
                self.set_result(True)
                raise

    with contextlib.closing(asyncio.new_event_loop()) as loop:
        call: bridge.Call[bool] = bridge.Call(loop, asyncio.Event().wait, None)
        call.outcome = Late()
        assert call.wait() is True


def test_a_release_on_a_new_loop_is_answered_though_one_was_left_in_the_old(serving: Serving) -> None:
    def work() -> None:
        broker = TicketBroker([serving.address])
        old = asyncio.new_event_loop()
        ticket = old.run_until_complete(broker.acquire("key-0", 5, 30, 0))
        for session in serving.server.sessions:
            session.mute = True
        left = old.create_task(ticket.release())
        old.run_until_complete(asyncio.sleep(0))
        assert not left.done()
        left._log_destroy_pending = False  # type: ignore[attr-defined]
        old.close()

        async def again() -> None:
            async with asyncio.timeout(5):
                await ticket.release()
            await broker.aclose()

        asyncio.run(again())

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        work()  # its first loop leaves sockets behind
        gc.collect()
    assert nothing_is_held(serving)


async def test_a_session_that_is_reset_while_it_ends_is_over_all_the_same(
    new_server: MakeServer, new_broker: MakeBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its loop has yet to hear of the reset, and shutting the socket down fails."""
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    ticket.close()
    await server.next(frames.RELEASE)
    cluster = broker._cluster
    assert cluster is not None
    sessions = list(cluster.pool.sessions)

    def fails() -> None:
        raise OSError(107, "not connected")

    for session in sessions:
        monkeypatch.setattr(session._transport, "write_eof", fails)
    cluster.stop()
    assert sessions
    assert all(session.closed.done() for session in sessions)
    await turns()
    assert not server.open_sessions
