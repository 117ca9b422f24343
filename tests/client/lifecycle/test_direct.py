"""Blocking callers use a connection themselves, and hand anything unusual to the background loop."""

import contextlib
import fcntl
import os
import signal
import socket
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.client.lifecycle.direct_steps import background_blocked, intercept, lent, on_server, pair
from tests.support.calls import recorded_calls
from tests.support.self_signed import certificate, server_context
from tests.support.threaded_server import ThreadedServer
from ticketing import Counters, InsufficientLease, InvalidInputError, LockTimeout, TicketBroker, TicketError
from ticketing.client.net import direct
from ticketing.client.system.futures import post
from ticketing.protocol import frames


@pytest.fixture(autouse=True)
def timing(monkeypatch, steady_brokers):
    """Dial at once, and let nothing depend on the machine's speed."""
    monkeypatch.setattr(direct, "DIAL_AFTER_CALLS", 1)
    monkeypatch.setattr(direct, "SECOND", 0)
    monkeypatch.setattr(direct, "PATIENCE_MS", 10_000)
    monkeypatch.setattr(direct, "TICK_S", 60)


@pytest.fixture
def broker(threaded, request):
    with TicketBroker(
        [threaded.address], on_event=Counters(), direct_connections=getattr(request, "param", 1)
    ) as broker:
        yield broker


@pytest.fixture
def pool():
    with ThreadPoolExecutor(2) as pool:
        yield pool


def newest(broker):
    return broker._runtime.direct._backoff.newest


@pytest.mark.parametrize("tls", [False, True])
def test_uncontended_lock_needs_no_background_thread(tmp_path, tls):
    pem = certificate(tmp_path) if tls else None
    threaded, counters = ThreadedServer(pem and server_context(pem)), Counters()
    with contextlib.ExitStack() as stack:
        stack.callback(threaded.stop)
        broker = stack.enter_context(TicketBroker([threaded.address], tls=pem, on_event=counters))
        session = lent(threaded, broker)
        with background_blocked(broker), broker.lock("key") as ticket:
            assert threaded.locks.holder(b"key") == ticket.token
        assert [request.session for request in threaded.server.log[-2:]] == [session] * 2
        with broker.lock("key"), pytest.raises(LockTimeout, match="already holds"):
            pair(broker, wait=0)
        assert (counters.waiting, counters.holding, counters.failed) == (0, 0, {"timeout": 1})
    assert counters.sessions == 0


@pytest.fixture
def tls_broker(tmp_path):
    """A broker whose direct connection uses TLS and is free."""
    pem = certificate(tmp_path)
    threaded = ThreadedServer(server_context(pem))
    with contextlib.ExitStack() as stack:
        stack.callback(threaded.stop)
        broker = stack.enter_context(TicketBroker([threaded.address], tls=pem, direct_connections=1))
        lent(threaded, broker)
        yield broker


def test_tls_adds_no_python_call_and_no_empty_read_to_a_pair(tls_broker):
    connection = newest(tls_broker)
    with recorded_calls() as calls:
        for _ in range(10):
            pair(tls_broker)
    assert [name for name in calls.python if name.startswith("SSL")] == []
    assert calls.builtin.count("_SSLSocket.write") == calls.builtin.count("_SSLSocket.read") == 20
    assert "_SSLSocket.read" not in calls.failed
    assert tls_broker._runtime.direct.connections == (connection,)


def test_closed_tls_connection_cannot_write_to_the_next_owner_of_its_descriptor(tls_broker):
    connection = newest(tls_broker)
    descriptor = connection.transport._descriptor
    ours, theirs = socket.socketpair()
    with ours, theirs:
        # The loop closes the socket at once, and nothing else opens one while it is blocked.
        post(tls_broker._runtime.shared.loop, connection.close, "the test closed it")
        with background_blocked(tls_broker):
            assert connection.transport._socket.fileno() == -1
            with socket.socket(fileno=fcntl.fcntl(ours, fcntl.F_DUPFD, descriptor)) as successor:
                assert successor.fileno() == descriptor
                assert not connection.transport.send(b"request")
        with pytest.raises(BlockingIOError):
            theirs.recv(100, socket.MSG_DONTWAIT)


def test_occasional_calls_open_no_connection(threaded, broker, monkeypatch):
    monkeypatch.setattr(direct, "DIAL_AFTER_CALLS", 2)
    for _ in range(5):
        pair(broker)
    assert newest(broker) is None


@pytest.mark.parametrize("broker", [0], indirect=True)
def test_direct_connections_can_be_turned_off(broker):
    for _ in range(5):
        pair(broker)
    assert newest(broker) is None


@pytest.mark.parametrize("count", [-1, 65, 1.0, True, None])
def test_invalid_number_of_direct_connections_is_refused(count):
    with pytest.raises(InvalidInputError, match="direct_connections"):
        TicketBroker(["127.0.0.1:1"], direct_connections=count)


@pytest.mark.parametrize("broker", [2], indirect=True)
def test_threads_get_a_connection_each_up_to_the_limit(threaded, broker, pool):
    first, respond = lent(threaded, broker), threaded.server.answer
    seen = intercept(threaded, frames.Q)
    calls = [pool.submit(pair, broker, "one")]
    threaded.wait_until(lambda: seen)
    assert lent(threaded, broker) is not first
    seen_later = intercept(threaded, frames.Q)
    calls.append(pool.submit(pair, broker, "two"))
    threaded.wait_until(lambda: seen_later)
    for _ in range(5):
        pair(broker)
    assert len(broker._runtime.direct.connections) == 2
    assert broker.settled_sync(5)
    with background_blocked(broker):
        for request in seen + seen_later:
            on_server(threaded, respond, request)
        assert all(call.result(10) for call in calls)


def test_crowd_of_releases_sends_callers_to_the_loop_for_a_while(threaded, broker, monkeypatch):
    monkeypatch.setattr(direct, "CROWD_SKIPS", 4)
    session = lent(threaded, broker)
    tickets = [broker.acquire_sync(f"key-{number}", 5, 30, 0) for number in range(direct.CROWD)]
    with background_blocked(broker):
        for ticket in tickets:
            ticket.close()
        assert broker._runtime.direct.borrow(None, None, 0) is None
    assert broker.settled_sync(5)
    for _ in range(3):
        pair(broker)
    assert [request.session is session for request in threaded.server.log[-6:]] == [False] * 4 + [True] * 2


def test_refused_dial_is_not_repeated_at_every_call(threaded, broker, monkeypatch):
    monkeypatch.setattr(direct, "SECOND", 60 * 10**9)
    assert broker.wait_ready_sync(5)
    threaded.wait_until(lambda: len(threaded.server.open_sessions) == 2)
    threaded.server.refuse_connections = True
    threaded.wait_until(lambda: pair(broker) and newest(broker).session.closed.done())
    for _ in range(5):
        pair(broker)
    assert threaded.server.connections == 3


def test_long_wait_moves_to_the_loop_without_a_new_request(threaded, broker, pool, monkeypatch):
    ticket = broker.acquire_sync("key", 5, 30, 0)
    session = lent(threaded, broker)
    monkeypatch.setattr(direct, "PATIENCE_MS", 0)
    waiter = pool.submit(pair, broker)
    threaded.wait_until(newest(broker).session.acquires)
    ticket.release_sync()
    assert waiter.result() > ticket.token
    assert [each.session for each in threaded.server.log if each.key == b"key"][1] is session
    assert frames.CANCEL not in [request.opcode for request in threaded.server.log]
    monkeypatch.setattr(direct, "PATIENCE_MS", 10_000)
    assert lent(threaded, broker) is session


def test_try_acquire_is_not_sent_on_a_closed_connection(threaded, broker):
    on_server(threaded, lent(threaded, broker).end)
    threaded.wait_until(lambda: newest(broker).transport.poll(0))
    assert pair(broker, wait=0)


@pytest.mark.parametrize("opcode", [frames.Q, frames.RELEASE])
@pytest.mark.parametrize("fault", ["disconnect", "garbage", "another request's response", "split response"])
def test_faults_are_handled_by_the_loop(threaded, broker, opcode, fault):
    def misbehave(request):
        session = request.session
        sent = []
        session.send = sent.append
        respond(request)
        del session.send
        if fault == "disconnect":
            session.end()
        elif fault == "split response":
            session.send(sent[0][:5])
            threaded._loop.call_later(0.01, session.send, sent[0][5:])
        else:
            session.send(b"?" if fault == "garbage" else sent[0].replace(b"key", b"kex"))

    session, respond = lent(threaded, broker), threaded.server.answer
    seen = intercept(threaded, opcode, misbehave)
    assert pair(broker)
    assert seen[0].session is session
    assert threaded.locks.holder(b"key") is None
    assert (lent(threaded, broker) is session) == (fault == "split response")


@pytest.mark.parametrize("opcode", [frames.Q, frames.RELEASE])
@pytest.mark.parametrize("still_borrowed", [False, True])
def test_request_leaves_a_silent_leader(threaded, pool, monkeypatch, opcode, still_borrowed):
    successor = ThreadedServer()
    successor.server.leader = threaded.address
    with contextlib.ExitStack() as stack:
        stack.callback(successor.stop)
        broker = stack.enter_context(TicketBroker([threaded.address, successor.address]))
        session, shared = lent(threaded, broker), broker._runtime.shared
        threaded.wait_until(lambda: len(shared.pool.sessions) == 2)
        for module in ("session", "outbox"):
            monkeypatch.setattr(f"ticketing.client.net.{module}.ATTEMPT_NS", 60 * 10**9)
        monkeypatch.setattr("ticketing.client.net.session.SUPERSEDED_NS", 60 * 10**9)
        seen = intercept(threaded, opcode)
        call = pool.submit(pair, broker)
        threaded.wait_until(lambda: seen)
        if not still_borrowed:
            on_server(threaded, session.send, frames.KEEPALIVE)
            threaded.wait_until(lambda: shared.other_sessions)
        on_server(successor, successor.server.broadcast, frames.encode_leader(successor.address))
        threaded.wait_until(lambda: shared.pool.leader == successor.address)
        on_server(threaded, session.send, frames.KEEPALIVE)  # instead of waiting for the caller's patience
        assert call.result(10)
        expected = [frames.CANCEL, frames.Q, frames.RELEASE] if opcode == frames.Q else [frames.RELEASE]
        assert [request.opcode for request in successor.server.log] == expected


def test_unusable_grant_is_released(threaded, broker):
    lent(threaded, broker)
    with pytest.raises(InsufficientLease):
        pair(broker, lease=1, min_work_budget=1)
    assert pair(broker, wait=0)


def test_acquire_does_not_overtake_a_background_release(threaded, broker, pool):
    lent(threaded, broker)
    ticket = broker.lock("key").acquire_sync()
    with background_blocked(broker):
        ticket.close()
        call = pool.submit(pair, broker, wait=0)
        threaded.wait_until(lambda: call.done() or len(broker._runtime.shared.loop._ready) >= 2)
    assert call.result()


def test_block_is_extended_and_an_idle_connection_is_closed(threaded, broker, monkeypatch):
    monkeypatch.setattr(direct, "REVIEW_TICKS", 4)
    session = lent(threaded, broker)
    with broker.lock("key", lease=2, auto_extend=True):
        # The ticks start only now, because an earlier one could take the connection back during the warm-up.
        monkeypatch.setattr(direct, "TICK_S", 0.1)
        post(broker._runtime.shared.loop, newest(broker)._tick)
        threaded.wait_until(lambda: threaded.server.log[-1].opcode == frames.EXTEND and session.lost)


def test_barely_used_connection_is_closed_and_a_busy_one_is_kept(threaded, broker, monkeypatch):
    monkeypatch.setattr(direct, "REVIEW_TICKS", 1)
    lent(threaded, broker)
    connection, loop = newest(broker), broker._runtime.shared.loop
    for blocks in (direct.KEEP_AFTER_USES, 1):
        assert not connection._unwanted
        for _ in range(blocks):
            pair(broker)
        post(loop, connection._tick)
        broker.wait_ready_sync(5)
    pair(broker)
    post(loop, connection._tick)
    threaded.wait_until(connection.session.closed.done)


@pytest.mark.parametrize("where", ["lent", "on the loop"])
def test_connection_that_missed_a_keep_alive_gets_no_request(threaded, where):
    skipped = [0]
    with TicketBroker([threaded.address], clock=lambda: time.monotonic_ns() + skipped[0]) as broker:
        session = lent(threaded, broker)
        if where == "on the loop":
            post(broker._runtime.shared.loop, newest(broker)._recall)
            broker.wait_ready_sync(5)
        session.cut()
        skipped[0] = 5 * 10**9
        for _ in range(3):
            assert pair(broker, wait=0)
        assert frames.CANCEL not in [request.opcode for request in threaded.server.log]


@pytest.mark.slow
@pytest.mark.parametrize("opcode", [frames.Q, frames.RELEASE])
def test_block_completes_when_every_connection_dies_under_it(threaded, broker, monkeypatch, opcode):
    session = lent(threaded, broker)
    monkeypatch.setattr(direct, "PATIENCE_MS", 25)
    seen = intercept(threaded, opcode, lambda _: threaded.server.cut())
    assert pair(broker, wait=9)  # less than the silence that closes a session
    assert seen[0].session is session
    assert threaded.locks.holder(b"key") is None


@contextlib.contextmanager
def signalled_during(threaded, opcode, handler):
    """Run `handler` as a signal handler while the main thread waits for the response to this request."""
    previous = signal.signal(signal.SIGUSR1, lambda *_: handler())
    main = threading.get_ident()
    try:
        yield intercept(threaded, opcode, lambda _: signal.pthread_kill(main, signal.SIGUSR1))
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_signal_handler_can_lock_and_close_while_the_connection_is_borrowed(threaded, broker):
    lent(threaded, broker)
    with signalled_during(threaded, frames.Q, lambda: (pair(broker, "other"), broker.close())) as seen:  # noqa: SIM117
        with pytest.raises(TicketError):
            pair(broker)
    assert (threaded.server.log[-1].opcode, threaded.server.log[-1].ident) == (frames.CANCEL, seen[0].ident)


def test_signal_handler_can_wait_for_the_release_that_it_interrupted(threaded, broker, monkeypatch):
    monkeypatch.setattr(direct, "TICK_S", 0.1)
    lent(threaded, broker)
    ticket, results = broker.lock("key").acquire_sync(), []
    with signalled_during(threaded, frames.RELEASE, lambda: results.append(ticket.release_sync())):
        results.append(ticket.release_sync())
    assert results == [True, True]


def test_alarm_is_not_mistaken_for_a_socket_error(threaded, broker):
    def alarm():
        raise TimeoutError

    lent(threaded, broker)
    with signalled_during(threaded, frames.Q, alarm), pytest.raises(TimeoutError):
        pair(broker)


def test_forked_child_leaves_the_connection_alone(threaded, broker):
    session = lent(threaded, broker)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        child = os.fork()
    if child == 0:
        try:
            pair(broker, "child")
            broker.close()
            os._exit(0)
        finally:
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
    assert session not in [request.session for request in threaded.server.log if request.key == b"child"]
    assert lent(threaded, broker) is session


def test_try_that_a_handover_cuts_off_gets_its_key_although_the_lost_request_was_granted(threaded, broker):
    session, respond = lent(threaded, broker), threaded.server.answer

    def grant_unseen(request):
        request.session.send(frames.encode_moved(threaded.address))
        request.session.cut()
        respond(request)
        unseen.append(threaded.locks.holder(b"key"))

    unseen, lost = [], intercept(threaded, threaded.server.log[-2].opcode, grant_unseen)
    with broker.lock("key", wait=0):
        assert lost[0].session is session
        assert threaded.locks.holder(b"key") not in (None, *unseen)
    assert unseen != [None]
    assert threaded.locks.holder(b"key") is None
