"""Client connections: admission, TLS, flow control and closing.

See design/specification.md#sessions.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Final

from ticketing.common.certificates import reason_of
from ticketing.server.node.session import ClientSession
from ticketing.server.shell.log import Log
from ticketing.server.shell.net.admission import AdmissionPool, PendingConnection
from ticketing.server.shell.net.connection import OPEN, Connection, State, is_timeout, prepare_socket
from ticketing.server.shell.net.handshakes import Handshakes, Slots
from ticketing.server.shell.net.listener import Acceptor
from ticketing.server.shell.net.poller import AVAILABLE, Poller, peer_closed
from ticketing.server.shell.net.read_budget import ReadBudget
from ticketing.server.shell.net.tls import TlsStream, describe_not_tls, first_record_complete
from ticketing.server.shell.node_api import NodeApi
from ticketing.server.shell.settings import ShellLimits

LOOP_CONNECTIONS: Final = 128
"""The most authenticated connections that the loop reads itself. The others go through the `Poller`."""


class ClientConnection(Connection, asyncio.BufferedProtocol):
    """One client connection. `session` is set once TLS is complete. The hot path is `buffer_updated`."""

    __slots__ = (
        "_deferred",
        "_draining",
        "_eof_pending",
        "_first_record",
        "_peer_closed",
        "_poller",
        "_socket",
        "_timed_out",
        "_timer",
        "_write_blocked",
        "admitted",
        "clients",
        "node",
        "pool_entry",
        "refused",
        "remote",
        "session",
    )

    def __init__(
        self,
        clients: ClientConnections,
        sock: socket.socket,
        pool_entry: PendingConnection,
        remote: str,
        tls: TlsStream | None,
    ) -> None:
        limits = clients.limits
        super().__init__(
            clients.loop, tls, high=limits.write_buffer, low=limits.write_buffer // 2, drain_s=limits.drain_s
        )
        self._socket = sock
        self._poller: Poller | None = None
        """Set while the poller reads the socket instead of the transport."""
        self._peer_closed = False
        self._timed_out = False
        self.clients = clients
        self.node = clients.node
        self.pool_entry = pool_entry
        self.remote = remote
        self.session: ClientSession | None = None
        self.admitted = False
        self.refused = False
        """The token was wrong. Input is ignored until the delayed response is sent."""
        self._first_record: bytearray | None = bytearray() if tls is not None else None
        """Buffers the first TLS record until the handshake starts."""
        if tls is not None:
            tls.restrict(limits.unauthenticated_buffer)
        self._eof_pending = False
        """The client closed the connection after sending `_deferred`."""
        self._write_blocked = False
        """The write buffer is full, so reading is paused."""
        self._draining = False
        """The node knows that the session ended, but has not yet received `_deferred`."""
        self._deferred = b""
        """Input that exceeded the iteration's budget. Reading is paused until the node has processed it."""
        self._timer: asyncio.TimerHandle | None = self._loop.call_later(
            limits.handshake_s, self._auth_timed_out
        )
        """The authentication deadline, and later the deadline for a full write buffer."""

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002, D102
        return self.clients.read_budget.buffer

    def buffer_updated(self, nbytes: int) -> None:  # noqa: D102
        read_budget, session = self.clients.read_budget, self.session
        data = read_budget.buffer[:nbytes]
        if self._tls is not None and self.state is OPEN:
            self._decrypt(data)
        elif self.admitted and self.state is OPEN and nbytes <= read_budget.left:
            # No input is deferred, because that pauses reading.
            assert session is not None
            read_budget.left -= nbytes
            self.node.session_data(session, bytes(data))
        else:
            self.data_received(bytes(data))

    def _read_socket(self) -> None:
        """Read once on behalf of the poller, as the transport would."""
        try:
            nbytes = self._socket.recv_into(self.clients.read_budget.buffer)
        except BlockingIOError:
            return
        except OSError as error:
            self._timed_out |= is_timeout(error)
            self.abort()
            self._end(None)
            return
        if nbytes:
            self.buffer_updated(nbytes)
        else:
            assert self.transport is not None
            self.eof_received()
            self.transport.close()

    def received(self, data: bytes) -> None:  # noqa: D102
        if self.refused:
            return
        read_budget = self.clients.read_budget
        if not self.admitted:
            self._authenticate(data)
        elif len(data) <= read_budget.left and not self._deferred:
            read_budget.left -= len(data)
            assert self.session is not None
            self.node.session_data(self.session, data)
        elif self._deferred:
            self._deferred += data  # Further TLS records from the same read.
        else:
            self._deferred = data
            self._pause_reading()
            read_budget.defer(self)

    @property
    def backlogged(self) -> bool:  # noqa: D102
        return bool(self._deferred)

    def deliver(self, limit: int) -> int:  # noqa: D102
        session = self.session
        if session is None or (session.ended and not self._draining):
            self._deferred = b""
            return 0
        # Input still counts if the connection broke after it was read.
        piece, self._deferred = self._deferred[:limit], self._deferred[limit:]
        if self._draining:
            self.node.session_rest(session, piece)
            if not self._deferred:
                self._draining = False
                self.session = None
                self.clients.read_budget.closed_sources -= 1
            return len(piece)
        if not self._deferred and not self._write_blocked and self.state is State.OPEN:
            self._resume_reading()
        self.node.session_data(session, piece)
        if self._eof_pending and not self._deferred and self.state is State.OPEN:
            super().closed_by_peer()
        return len(piece)

    def closed_by_peer(self) -> None:  # noqa: D102
        if self._deferred:
            self._eof_pending = True
        else:
            super().closed_by_peer()

    # --- before authentication

    def handshake_received(self, data: bytes) -> None:  # noqa: D102
        if self._first_record is None:
            self.advance(data)
            return
        self._first_record += data
        assert self.transport is not None
        if len(self._first_record) > self.clients.limits.unauthenticated_buffer:
            # A TLS client sends one record and then waits for the server.
            reason = (
                describe_not_tls(self._first_record)
                or "sent too much data before the server's first response"
            )
            self.clients.log("warning", "not a TLS client", remote=self.remote, reason=reason)
            self._first_record.clear()
            self.abort()
        elif first_record_complete(self._first_record):
            self.clients.note_progress(self)
            # Only now does it need a slot, so a client that sends half a record blocks no other handshake.
            first, self._first_record = bytes(self._first_record), None
            self.clients.handshakes.add(self, first)

    def resume_handshake(self, data: bytes) -> None:
        """Start the TLS handshake with its first record."""
        if self.state is not State.HANDSHAKING:
            return
        self.clients.note_progress(self)  # Time spent in our queue is not the client's silence.
        reason = describe_not_tls(data)
        if reason is not None:
            self.clients.log("warning", "not a TLS client", remote=self.remote, reason=reason)
            self.abort()
            return
        super().resume_handshake(data)

    def tls_failed(self, error: ssl.SSLError) -> None:  # noqa: D102
        self.clients.log(
            "warning",
            "TLS with a client failed",
            message="TLS with a client failed. Check that client's CA file.",
            remote=self.remote,
            reason=reason_of(error),
        )

    def opened(self) -> None:  # noqa: D102
        clients = self.clients
        clients.note_progress(self)
        clients.handshakes.drop(self)
        clients.opening = self
        session = self.node.session_opened(self.pool_entry.source, self.remote)
        clients.opening = None
        session.io = self
        self.session = session

    def _authenticate(self, data: bytes) -> None:
        session = self.session
        assert session is not None
        # The authentication line is short. Frames after it count against the read budget.
        size = self.clients.limits.unauthenticated_buffer
        self.node.session_data(session, data[:size])
        if len(data) > size and self.state is State.OPEN:
            self.received(data[size:])

    def _auth_timed_out(self) -> None:
        self._timer = None
        if self.session is None:
            self.clients.log("info", "handshake took too long", remote=self.remote)
            self.abort()
        elif not self.admitted and self.state is State.OPEN and not self.refused:
            self.node.session_overdue(self.session)

    # --- flow control: reading pauses while the write buffer is full or input is deferred

    def _pause_reading(self) -> None:
        assert self.transport is not None
        if self._poller is None:
            self.transport.pause_reading()
        else:
            self._poller.unwatch(self._socket)

    def _resume_reading(self) -> None:
        assert self.transport is not None
        if self._poller is None:
            self.transport.resume_reading()
            return
        try:
            self._poller.watch(self._socket, self._read_socket)
        except OSError as error:
            self.clients.log("warning", "cannot watch a client socket", remote=self.remote, reason=str(error))
            self.abort()

    def pause_writing(self) -> None:  # noqa: D102
        if self.state is State.OPEN and self.admitted:
            self._write_blocked = True
            self._pause_reading()
            self._cancel_timer()
            self._timer = self._loop.call_later(self.clients.limits.slow_consumer_s, self._write_timed_out)

    def resume_writing(self) -> None:  # noqa: D102
        if self.state is State.OPEN and self.admitted:
            self._write_blocked = False
            self._cancel_timer()
            if not self._deferred:
                self._resume_reading()

    def _write_timed_out(self) -> None:
        self._timer = None
        if self.session is not None and self.state is State.OPEN:
            self.node.session_slow(self.session)

    # --- called by the node

    def write(self, data: bytes) -> None:
        """Send responses, or mark the session unreachable if certainly no byte of them was sent.

        Transports report a failed write later, without saying how much was sent. So the first attempt goes
        straight to the socket, and the transport only buffers what the kernel did not take.
        """
        transport = self.transport
        if self._poller is not None and self._poller.behind and not self._peer_closed:
            # A write to a closed peer can succeed, and a grant in it would stay held until its lease expires.
            self._peer_closed = peer_closed(self._socket)
        if self.state is not OPEN or transport is None or transport.is_closing() or self._peer_closed:
            self._mark_unreachable()
            return
        try:
            if self._tls is not None:
                data = self._tls.encrypt(data)
            if not transport.get_write_buffer_size():
                data = data[self._socket.send(data) :]
        except BlockingIOError:
            pass
        except OSError as error:  # Includes SSLError.
            self._timed_out = is_timeout(error)
            self._mark_unreachable()
            self.abort()
            return
        if data:
            transport.write(data)

    def _mark_unreachable(self) -> None:
        if self.session is not None:
            self.session.unreachable = True

    def admit(self) -> None:
        """Mark the connection as authenticated."""
        self.admitted = True
        if self._tls is not None:
            self._tls.lift_restriction()
        self._cancel_timer()
        self.clients.admission.leave(self.pool_entry)
        if len(self.clients) > self.clients.loop_connections and self.state is OPEN:
            self._pause_reading()
            self._poller = self.clients.poller
            self._resume_reading()

    def finish(self, last: bytes) -> None:  # noqa: D102
        self._cancel_timer()
        super().finish(last)

    def refuse(self, last: bytes) -> None:
        """Leave the admission pool and send `last` after a delay. Close at once if too many refusals are pending."""
        clients = self.clients
        self._cancel_timer()
        clients.admission.leave(self.pool_entry)
        self.refused = True
        if self.state is not State.OPEN or len(clients.refusals) >= clients.limits.refusals:
            self.abort()
            return
        assert self.transport is not None
        self.transport.pause_reading()
        clients.refusals[self] = None
        self._timer = self._loop.call_later(clients.limits.refusal_delay_s, self._send_refusal, last)

    def _send_refusal(self, last: bytes) -> None:
        self._timer = None
        self.clients.refusals.pop(self, None)
        self.finish(last)

    # --- closing

    def lost(self, exc: Exception | None) -> None:  # noqa: D102
        self._cancel_timer()
        if self._poller is not None:
            self._poller.unwatch(self._socket)
            self._poller = None
            if self._drain_timer is not None:
                self._resume_reading()  # After a TLS closing alert, the transport still has to read EOF.
        self.clients.forget(self)
        session = self.session
        if session is None:
            return
        # Break the reference cycle, because full garbage collections are off (`ticketing.server.run`).
        self.session = None
        session.io = CLOSED_CONNECTION
        rest, self._deferred = self._deferred, b""
        if session.ended:
            rest = b""  # The node closed the session and accepts no more input from it.
        self.node.session_ended(session, by_timeout=self._timed_out or is_timeout(exc))
        if rest:
            # Deferred input may contain releases, so it keeps its position in the budget queue.
            self.clients.read_budget.closed_sources += 1
            self._draining = True
            self.session, self._deferred = session, rest

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class _ClosedConnection:
    """Replaces a session's connection after it has closed, and ignores all calls."""

    __slots__ = ()

    def write(self, data: bytes) -> None:
        """Discard the data."""

    finish = refuse = write

    def admit(self) -> None:
        """Do nothing."""


CLOSED_CONNECTION = _ClosedConnection()


class ClientConnections:
    """The client listener and all its connections."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        node: NodeApi,
        limits: ShellLimits,
        log: Log,
        *,
        tls: Callable[[], ssl.SSLContext | None],
        connections_max: int,
    ) -> None:
        self.loop = loop
        self.node = node
        self.limits = limits
        self.log = log
        self.admission = AdmissionPool(
            total=limits.unauthenticated,
            per_group=limits.unauthenticated_per_source,
            stalled_s=limits.silent_s,
        )
        self.handshakes = Handshakes(
            loop, slots=Slots(limits.tls_handshakes, limits.silent_s, self._evict, self._set_congested)
        )
        self.read_budget = ReadBudget(limits.iteration_bytes, limits.deferred_bytes)
        self.poller: Poller | None = None
        self.loop_connections = LOOP_CONNECTIONS
        self.opening: ClientConnection | None = None
        """The connection whose `Node.session_opened` is running."""
        self.refusals: dict[ClientConnection, None] = {}
        self.rejected = 0
        """Connections rejected or evicted before authentication."""
        self._tls = tls
        self._connections: dict[ClientConnection, None] = {}
        self._connections_max = connections_max
        """The descriptors left after the reserve for peers and files."""
        self._attaching: set[asyncio.Task[None]] = set()
        self._acceptor: Acceptor | None = None

    def __len__(self) -> int:
        return len(self._connections)

    def listen(self, sockets: list[socket.socket]) -> None:
        """Start accepting."""
        self.poller = Poller(self.loop) if AVAILABLE else None
        self._acceptor = Acceptor(
            self.loop,
            sockets,
            per_iteration=self.limits.accepts_per_iteration,
            accepted=self._accepted,
            capacity=lambda: self._connections_max - len(self._connections) - self.read_budget.closed_sources,
            rejected=self._note_rejected,
        )
        self._acceptor.start()

    def close_listener(self) -> None:
        """Stop accepting."""
        if self._acceptor is not None:
            self._acceptor.close()
            self._acceptor = None

    def finish_all(self) -> None:
        """Close all connections gracefully, after their buffered output."""
        for connection in list(self._connections):
            if connection.state < State.FINISHING:
                connection.finish(b"")

    def abort_all(self) -> None:
        """Close all connections immediately."""
        for connection in list(self._connections):
            connection.abort()
        if self.poller is not None:
            self.poller.close()
            self.poller = None

    # --- admission control

    def _accepted(self, sock: socket.socket, source: str, remote: str) -> None:
        pool_entry = PendingConnection(source)
        accepted, victim = self.admission.arrive(pool_entry, self.loop.time())
        if victim is not None:
            self._evict(victim.owner)
        if not accepted:
            sock.close()
            self._note_rejected("too many unauthenticated connections", remote=remote)
            return
        context = self._tls()
        try:
            prepare_socket(sock, self.limits.user_timeout_ms)
        except OSError:  # Already reset.
            self.admission.leave(pool_entry)
            sock.close()
            return
        connection = ClientConnection(
            self, sock, pool_entry, remote, None if context is None else TlsStream(context)
        )
        self._connections[connection] = None
        pool_entry.owner = connection
        task = self.loop.create_task(connection.attach(sock))
        self._attaching.add(task)
        task.add_done_callback(self._attaching.discard)

    def _evict(self, connection: Connection) -> None:
        assert isinstance(connection, ClientConnection)
        self.admission.leave(connection.pool_entry)
        self._note_rejected("evicted an idle unauthenticated connection", remote=connection.remote)
        connection.abort()

    def _note_rejected(self, reason: str, *, remote: str = "") -> None:
        self.rejected += 1
        self.log(
            "warning",
            "client turned away",
            message="Rejected a client connection.",
            reason=reason,
            remote=remote,
        )

    def note_progress(self, connection: ClientConnection) -> None:
        """Record that an unauthenticated connection completed a handshake step."""
        self.admission.note_progress(connection.pool_entry, self.loop.time())

    def forget(self, connection: ClientConnection) -> None:
        """Forget a closed connection."""
        self.admission.leave(connection.pool_entry)
        self.refusals.pop(connection, None)
        self._connections.pop(connection, None)
        connection.pool_entry.owner = None
        self.handshakes.drop(connection)

    def _set_congested(self, congested: bool) -> None:
        if self._acceptor is None:
            return
        if congested:
            self._acceptor.hold()
        else:
            self._acceptor.resume()
