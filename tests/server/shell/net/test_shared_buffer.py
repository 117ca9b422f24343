"""All client connections share one read buffer. No byte may be lost, duplicated, reordered or misrouted.

A fake loop runs events in any order that a real loop could, and overwrites the buffer after each read.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from hypothesis import given, settings
from hypothesis import strategies as st

from ticketing.protocol.handshake import ServerHandshake
from ticketing.server.node.session import ClientSession
from ticketing.server.shell.clients import ClientConnection, ClientConnections
from ticketing.server.shell.net.admission import PendingConnection
from ticketing.server.shell.net.connection import State
from ticketing.server.shell.net.read_budget import FULL_READ_BYTES, SMALL_READ_BYTES
from ticketing.server.shell.settings import ShellLimits

COUNT = 4
ITERATION_BYTES = 6_000
FULL_READS = 2
POISON = 0xEE
"""Overwrites the buffer. No client sends this byte."""


class Loop:
    """Runs callbacks on request. Timers never fire."""

    def __init__(self) -> None:
        self.ready: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()

    def time(self) -> float:
        return 0.0

    def call_soon(self, callback: Callable[..., object], *args: Any) -> None:
        self.ready.append((callback, args))

    def call_later(self, _delay: float, _callback: Callable[..., object], *_args: Any) -> asyncio.TimerHandle:
        return asyncio.TimerHandle(0, lambda: None, (), self)  # type: ignore[arg-type]

    def _timer_handle_cancelled(self, _handle: asyncio.TimerHandle) -> None:
        pass

    def get_debug(self) -> bool:
        return False

    def run(self) -> None:
        while self.ready:
            callback, args = self.ready.popleft()
            callback(*args)


class Socket:
    """A fake transport together with its client."""

    def __init__(self, loop: Loop, number: int) -> None:
        self.loop = loop
        self.number = number
        self.sent = bytearray()
        """Everything that the client has sent."""
        self.read = 0
        """How much of it the server has read."""
        self.reading = True
        self.closed = False
        """The client closed after sending `sent`."""
        self.aborted = False
        self.protocol: ClientConnection

    def send(self, size: int) -> None:
        """Send bytes whose values depend on their position and their sender."""
        first = len(self.sent)
        period = bytes((at * 7 + self.number * 61) % 200 for at in range(first, first + 200))
        self.sent += (period * (size // 200 + 1))[:size]

    def serve(self, size: int) -> None:
        """Handle one readable event."""
        if not self.reading or self.aborted:
            return
        if self.read == len(self.sent):
            if self.closed:
                self.protocol.eof_received()
                self.close()
            return
        buffer = self.protocol.get_buffer(-1)
        count = min(size, len(buffer), len(self.sent) - self.read)
        buffer[:count] = self.sent[self.read : self.read + count]
        self.read += count
        self.protocol.buffer_updated(count)
        buffer[:] = bytes([POISON]) * len(buffer)

    # --- asyncio.Transport

    def close(self) -> None:
        self.abort()

    def abort(self, error: OSError | None = None) -> None:
        if not self.aborted:
            self.aborted = True
            self.loop.call_soon(self.protocol.connection_lost, error)

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def set_write_buffer_limits(self, high: int, low: int) -> None:
        pass

    def get_write_buffer_size(self) -> int:
        return 0

    def write(self, data: bytes) -> None:
        pass

    def write_eof(self) -> None:
        pass


class Node:
    """Records input. On request, it finishes or aborts a connection while processing its input."""

    def __init__(self) -> None:
        self.got: dict[ClientSession, bytearray] = {}
        self.ended: set[ClientSession] = set()
        self.iteration_input = 0
        """Bytes received in this iteration."""
        self.flush_asked = False
        self.next: str | None = None

    def session_opened(self, source: str, remote: str) -> ClientSession:
        session = ClientSession(source, remote, ServerHandshake(b"", "nonce", ()), 0)
        self.got[session] = bytearray()
        return session

    def session_data(self, session: ClientSession, data: bytes) -> None:
        assert session not in self.ended
        assert data
        self.flush_asked = True
        if session.ended:
            return
        self.got[session] += data
        connection = session.io
        if isinstance(connection, ClientConnection):
            if not connection.admitted:
                connection.admit()
                return
            self.iteration_input += len(data)
            what, self.next = self.next, None
            if what == "finish":
                session.ended = True
                connection.finish(b"")
            elif what == "abort":
                connection.abort()

    def session_rest(self, session: ClientSession, data: bytes) -> None:
        assert session in self.ended
        assert data
        assert not session.ended, "no input may follow a close by the node"
        self.flush_asked = True
        self.got[session] += data
        self.iteration_input += len(data)

    def session_ended(self, session: ClientSession, *, by_timeout: bool) -> None:
        assert session not in self.ended
        self.ended.add(session)
        self.flush_asked = True


class Harness:
    """Several connections and their invariants."""

    def __init__(self) -> None:
        self.loop = Loop()
        self.node = Node()
        limits = ShellLimits(iteration_bytes=ITERATION_BYTES, deferred_bytes=FULL_READS * FULL_READ_BYTES)
        self.clients = ClientConnections(
            self.loop,  # type: ignore[arg-type]
            self.node,  # type: ignore[arg-type]
            limits,
            lambda *args, **fields: None,
            tls=lambda: None,
            connections_max=COUNT,
        )
        self.sockets = [Socket(self.loop, number) for number in range(COUNT)]
        self.sessions: list[ClientSession] = []
        for socket in self.sockets:
            pool_entry = PendingConnection("here")
            self.clients.admission.arrive(pool_entry, 0.0)
            connection = ClientConnection(self.clients, socket, pool_entry, "here:1", None)
            pool_entry.owner = connection
            socket.protocol = connection
            connection.connection_made(socket)  # type: ignore[arg-type]
            assert connection.session is not None
            self.sessions.append(connection.session)
            socket.send(1)  # Authenticates.
            socket.serve(1)
        self.flush()

    def flush(self) -> None:
        """Flush as the shell does."""
        if self.node.flush_asked:
            self.node.flush_asked = False
            self.node.iteration_input = 0
            self.clients.read_budget.next_iteration()

    def apply(self, what: str, who: int, size: int) -> None:
        socket = self.sockets[who]
        connection = socket.protocol
        match what:
            case "send" if not socket.closed:
                socket.send(size)
            case "close":
                socket.closed = True
            case "read":
                socket.serve(size)
            case "flood":
                for each in self.sockets:
                    if not each.closed:
                        each.send(size)
                    each.serve(FULL_READ_BYTES)
            case "flush":
                self.flush()
            case "callbacks":
                self.loop.run()
            case "write buffer full" if not socket.aborted:
                connection.pause_writing()
            case "write buffer drained" if not socket.aborted:
                connection.resume_writing()
            case "finish at its next bytes":
                self.node.next = "finish"
            case "abort at its next bytes":
                self.node.next = "abort"
            case "reset":
                socket.abort(ConnectionResetError())

    def check(self) -> None:
        held = 0
        for socket, session in zip(self.sockets, self.sessions, strict=True):
            connection = socket.protocol
            got = self.node.got[session]
            held += len(connection._deferred)
            assert got == socket.sent[: len(got)]
            if session.ended:
                continue
            assert len(got) + len(connection._deferred) >= socket.read * (connection.state < State.FINISHING)
            if connection.backlogged:
                assert self.node.flush_asked, "deferred input needs a pending flush"
                assert connection.state is not State.OPEN or not socket.reading
            elif connection.state is State.OPEN:
                assert socket.reading is not connection._write_blocked
            if session in self.node.ended:
                assert session.io is not connection
                assert (connection.session is session) is connection.backlogged
        closed_sources = sum(socket.protocol._draining for socket in self.sockets)
        assert self.clients.read_budget.closed_sources == closed_sources
        assert held <= FULL_READS * FULL_READ_BYTES + COUNT * SMALL_READ_BYTES
        assert self.node.iteration_input <= ITERATION_BYTES

    def settle(self) -> None:
        """Drain all write buffers and read all remaining input."""
        self.node.next = None
        for socket in self.sockets:
            if not socket.aborted and socket.protocol._write_blocked:
                socket.protocol.resume_writing()
        while any(self.has_work(socket) for socket in self.sockets):
            for socket in self.sockets:
                socket.serve(FULL_READ_BYTES)
            self.loop.run()
            self.flush()
            self.check()

    def has_work(self, socket: Socket) -> bool:
        """Return whether the connection has input or callbacks pending."""
        unread = len(socket.sent) - socket.read + socket.closed
        return socket.protocol.backlogged or bool(self.loop.ready) or bool(not socket.aborted and unread)


NAMES = (
    *["send", "read", "flood", "flush"] * 2,
    *["callbacks", "reset", "write buffer full", "write buffer drained"],
    *["close", "finish at its next bytes", "abort at its next bytes"],
)
SIZES = st.one_of(st.integers(1, ITERATION_BYTES // 2), st.integers(ITERATION_BYTES, 2 * FULL_READ_BYTES))


@settings(max_examples=300, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(NAMES), st.integers(0, COUNT - 1), SIZES), min_size=5, max_size=40))
def test_each_session_gets_its_own_bytes_once_and_in_order(events: list[tuple[str, int, int]]) -> None:
    harness = Harness()
    for event in events:
        harness.apply(*event)
        harness.check()
    harness.settle()
    for socket, session in zip(harness.sockets, harness.sessions, strict=True):
        got = harness.node.got[session]
        if not session.ended:
            # Everything that was read is delivered, even if the connection closed or broke.
            assert len(got) == socket.read
            assert socket.aborted or socket.read == len(socket.sent)
