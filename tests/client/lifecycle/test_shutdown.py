"""Queued releases are delivered however a broker is closed or dropped."""

import asyncio
import gc
import logging
import subprocess
import sys
import threading
import warnings
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.client_steps import dispatcher_of, held
from tests.support.fake_server import Request, run_pending
from tests.support.waiting import soon
from ticketing.client import TicketBroker, TicketError, TicketErrorKind
from ticketing.client.net.requests import Retryable
from ticketing.client.net.session import Session
from ticketing.client.runtime.background import BackgroundLoop
from ticketing.client.system.futures import post
from ticketing.common.units import SECOND
from ticketing.protocol import frames

KEYS = [f"key-{number}" for number in range(6)]


def nothing_is_held(threaded):
    return all(threaded.locks.holder(key.encode()) is None for key in KEYS)


async def test_stop_flushes_queued_releases(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    tickets = [await held(server, broker, token) for token in range(1, 7)]
    dispatcher = dispatcher_of(broker)
    for ticket in tickets:
        ticket.close()
    dispatcher.stop()
    released = [(await server.next(frames.RELEASE)).ident for _ in tickets]
    assert sorted(released) == list(range(1, 7))


async def test_stop_does_not_send_queued_acquires(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker, 3)
    dispatcher = dispatcher_of(broker)
    waiting = [asyncio.ensure_future(broker.acquire(key, 5, 30, 0)) for key in KEYS]
    asyncio.get_running_loop().call_soon(ticket.close)
    asyncio.get_running_loop().call_soon(dispatcher.stop)
    await asyncio.gather(*waiting, return_exceptions=True)
    await run_pending()
    sent = [asked.key for asked in server.log if asked.opcode == frames.Q]
    cancelled = [asked.key for asked in server.log if asked.opcode == frames.CANCEL]
    assert sent[1:] == cancelled == [b"key-0"]
    assert server.log[-1].ident == 3 or server.log[-2].ident == 3


def test_collected_broker_and_tickets_release_their_keys(threaded):
    def work():
        broker = TicketBroker([threaded.address])
        return [broker.acquire_sync(key, 5, 30, 0) for key in KEYS]

    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        with ThreadPoolExecutor(1) as pool:
            assert len(pool.submit(work).result()) == len(KEYS)
        threaded.wait_until(lambda: (gc.collect(), not threaded.server.sessions)[1])
    assert nothing_is_held(threaded)


FORGETFUL = """
import sys
from ticketing.client import TicketBroker

def work():
    broker = TicketBroker([sys.argv[1]])
    return [broker.acquire_sync(f"key-{number}", 5, 30, 0) for number in range(6)]

work()
"""


def test_tickets_dropped_just_before_exit_are_released(
    threaded,
):
    done = subprocess.run([sys.executable, "-c", FORGETFUL, threaded.address], check=False, timeout=30)
    assert done.returncode == 0
    threaded.wait_until(lambda: not threaded.server.sessions)
    assert nothing_is_held(threaded)


async def test_finished_release_keeps_no_reference_to_the_broker(threaded):
    broker = TicketBroker([threaded.address])
    # The thread must exit. On a free-threaded build, an idle thread keeps the objects that it has created alive.
    with ThreadPoolExecutor(1) as pool:
        ticket = pool.submit(broker.acquire_sync, "key-0", 5, 30, 0).result()
    gc.disable()
    try:
        assert await ticket.release() is True
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", ResourceWarning)
            left = weakref.ref(broker)
            del broker, ticket
            await soon(lambda: left() is None)
    finally:
        gc.enable()
    threaded.wait_until(lambda: not threaded.server.sessions)


async def test_tickets_can_be_released_while_closing(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    first, second, third, fourth = [await held(server, broker, token) for token in range(1, 5)]
    first.close()
    last = await server.next(frames.RELEASE)
    closing = asyncio.ensure_future(broker.aclose())
    await run_pending()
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


async def test_redirected_request_is_not_resent_while_closing(new_server, new_broker, clock, monkeypatch):
    monkeypatch.setattr("ticketing.client.calls.acquire.retry_pause_ns", lambda _: SECOND)
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    call = asyncio.ensure_future(broker.acquire("key", 100, 200, 0))
    for _ in range(2):
        (await server.next(frames.Q)).not_leading()
        server.broadcast(frames.encode_leader(server.address))
    await run_pending()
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


async def test_grant_read_while_closing_is_released(new_server, new_broker, monkeypatch):
    server = await new_server()
    broker = new_broker(server)
    assert await broker.wait_ready(5)
    call = asyncio.ensure_future(broker.acquire("key", 100, 200, 0))
    asked = await server.next(frames.Q)
    closing: list[asyncio.Future[None]] = []
    granted = Session._on_grant

    def and_closed(session, reply, now):
        granted(session, reply, now)
        dispatcher_of(broker).refuse_acquires()  # before the caller resumes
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
from ticketing.client import TicketBroker

broker = TicketBroker([sys.argv[1]])
entered = threading.Event()

def work():
    with broker.acquire_sync("key-0", 5, 200, 0):
        entered.set()
        threading.main_thread().join()  # returns once the interpreter has begun to end
        with broker.lock("key-1"):
            print("locked")
    print("released")

threading.Thread(target=work).start()
entered.wait()
"""


IMPORTS_LATE = """
import sys, threading

def work():
    threading.main_thread().join()
    from ticketing import TicketBroker
    with TicketBroker([sys.argv[1]]) as broker, broker.lock("key-0"):
        print("locked")
    print("released")

threading.Thread(target=work).start()
"""

POOL = """
import sys, threading
from ticketing.client import TicketBroker
from concurrent.futures import ThreadPoolExecutor

broker = TicketBroker([sys.argv[1]])
ticket = broker.acquire_sync("key-0", 5, 200, 0)

def work():
    with broker.lock("key-0"):
        print("locked")
    print("released")

ThreadPoolExecutor(1).submit(work)
threading.Timer(0.2, ticket.release_sync).start()
"""


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    "program", [OUTLIVING, IMPORTS_LATE, POOL], ids=["holding", "imports late", "waiting"]
)
def test_thread_outliving_main_finishes_its_work(threaded, program):
    script = [sys.executable, "-X", "dev", "-c", program, threaded.address]
    done = subprocess.run(script, check=False, timeout=30, capture_output=True, text=True)
    assert (done.returncode, done.stdout.split(), done.stderr) == (0, ["locked", "released"], "")
    threaded.wait_until(lambda: not threaded.server.sessions)
    assert nothing_is_held(threaded)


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


def test_multiprocessing_child_waits_for_its_releases(threaded):
    """Such a child does not run `atexit` hooks."""
    asked = threaded.server.answer
    assert asked is not None
    answers: list[Request] = []

    def late(request):
        answers.append(request)
        if request.opcode != frames.RELEASE:
            asked(request)
        elif len(answers) == 2 * len(KEYS):
            # Respond late, so that a child that does not wait has already exited.
            for release in answers[len(KEYS) :]:
                asyncio.get_running_loop().call_later(0.2, asked, release)

    threaded.server.answer = late
    subprocess.run([sys.executable, "-c", FORKED, threaded.address], check=True, timeout=30)
    assert nothing_is_held(threaded)


async def test_extension_continues_after_acquires_are_refused(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    call = asyncio.ensure_future(broker.acquire("key", 5, 30, 0, auto_extend=True))
    (await server.next(frames.Q)).grant(1)
    async with await call as ticket:
        dispatcher = dispatcher_of(broker)
        dispatcher.refuse_acquires()  # as while the broker closes
        await clock.advance(11, server)
        (await server.next(frames.EXTEND)).extended()
        await run_pending()
        assert ticket.conservative_remaining() > 25
        server.answer = Request.released


async def test_concurrent_closes_both_finish(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    ticket.close()
    asked = await server.next(frames.RELEASE)
    closing = [asyncio.ensure_future(broker.aclose()) for _ in range(2)]
    await run_pending()
    assert not any(call.done() for call in closing)
    asked.released()
    async with asyncio.timeout(2):
        await asyncio.gather(*closing)
    assert await ticket.release() is True


def test_tasks_cancelled_at_loop_exit_release_their_keys(threaded, caplog):
    """The program never closes the broker."""
    brokers = []

    async def hold(broker, key, held):
        async with await broker.acquire(key, 5, 30, 0):
            held.set()
            await asyncio.get_running_loop().create_future()

    async def work():
        broker = TicketBroker([threaded.address])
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
    threaded.wait_until(lambda: not threaded.server.sessions)
    assert nothing_is_held(threaded)


async def test_cancelled_close_still_stops_the_thread(
    monkeypatch,
    threaded,
):
    before = set(threading.enumerate())
    broker = TicketBroker([threaded.address])
    ticket = await asyncio.to_thread(broker.acquire_sync, "key-0", 5, 30, 0)
    (thread,) = [t for t in set(threading.enumerate()) - before if t.name == "ticketing-loop"]
    threaded.server.answer = lambda request: None
    monkeypatch.setattr("ticketing.client.runtime.shutdown.DRAIN_S", 0.5)
    ticket.close()
    closing = asyncio.ensure_future(broker.aclose())
    await run_pending()
    closing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await closing
    thread.join(10)
    assert not thread.is_alive()


async def test_socket_is_tracked_before_it_connects(new_server):
    server = await new_server()
    loop = asyncio.get_running_loop()
    connect = loop.sock_connect
    known: list[bool] = []
    with pytest.MonkeyPatch.context() as patch:

        async def watched(sock, address):
            dispatcher = dispatcher_of(broker)
            known.append(any(sock in one._sockets for one in dispatcher.pool.connections))
            await connect(sock, address)

        patch.setattr(loop, "sock_connect", watched)
        async with TicketBroker([server.address]) as broker:
            assert await broker.wait_ready(5)
    assert known
    assert all(known)


async def test_reset_during_close_is_tolerated(new_server, new_broker, monkeypatch):
    """The half-close fails because of a reset that the loop has not seen yet."""
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    ticket.close()
    await server.next(frames.RELEASE)
    dispatcher = dispatcher_of(broker)
    sessions = list(dispatcher.pool.sessions)

    def fails():
        raise OSError(107, "not connected")

    for session in sessions:
        monkeypatch.setattr(session._transport, "write_eof", fails)
    dispatcher.stop()
    assert sessions
    assert all(session.closed.done() for session in sessions)
    await run_pending()
    assert not server.open_sessions


async def test_close_waits_at_most_five_seconds(new_server, new_broker, clock):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    release = asyncio.ensure_future(ticket.release())
    await server.next(frames.RELEASE)
    closing = asyncio.ensure_future(broker.aclose())
    await clock.advance(4.5, server)
    assert not closing.done()
    assert dispatcher_of(broker).pool.sessions
    await clock.advance(1, server)
    assert not dispatcher_of(broker).pool.sessions
    await closing  # the background thread fails the release, and it runs in real time
    with pytest.raises(TicketError) as caught:
        await release
    assert caught.value.kind == "io"
    await run_pending()
    assert not server.open_sessions


async def test_close_waits_for_open_releases(new_server, new_broker):
    server = await new_server()
    broker = new_broker(server)
    ticket = await held(server, broker)
    ticket.close()
    asked = await server.next(frames.RELEASE)
    closing = asyncio.ensure_future(broker.aclose())
    await run_pending()
    assert not closing.done()
    asked.released()
    await closing
    assert await ticket.release() is True


@pytest.mark.parametrize("stops", [False, True])
def test_blocked_caller_wakes_once_or_when_the_loop_stops(stops):
    background, request = BackgroundLoop(), Retryable(frames.RELEASE, 7, b"key", None, 0)

    def subscribe(callback):
        request.subscribe(callback)
        if stops:
            post(background.loop, background.loop.stop)
        else:
            request.resolve(frames.RELEASED)
            callback()

    background.wait_sync(subscribe)
    assert not background._blocked
    if not stops:
        post(background.loop, background.loop.stop)
    background.join()
