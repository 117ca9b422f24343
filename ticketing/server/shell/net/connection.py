"""One TCP connection, with or without TLS, that behaves the same on asyncio and uvloop.

TLS runs here over memory buffers. The loops' own TLS transports cannot count or close a stalled handshake, cannot
half-close after the closing alert, and differ in how they close.
"""

import asyncio
import errno
import socket
import ssl
from enum import IntEnum
from typing import cast

from ticketing.server.shell.net.tls import CHUNK_BYTES, TlsStream

_TIMEOUT_ERRNOS = frozenset((errno.ETIMEDOUT, errno.EHOSTUNREACH, errno.ENETUNREACH))
"""Errors with which TCP reports a peer that has stopped responding."""


class State(IntEnum):
    """The state of a connection. It only ever increases."""

    CONNECTING = 0
    """No transport yet."""
    HANDSHAKING = 1
    """The TLS handshake is in progress."""
    OPEN = 2
    FINISHING = 3
    """The write side is shut down or the transport was aborted. Further input is discarded."""
    CLOSED = 4
    """`lost` was called."""


OPEN = State.OPEN
"""Checked on every read and write. A module global is faster to look up than an enum member."""


class Connection(asyncio.BaseProtocol):
    """The base protocol of client, peer and admin connections.

    The hooks at the end run from loop callbacks, never from within `write`, `finish` or `abort`.
    """

    __slots__ = ("_drain_s", "_drain_timer", "_loop", "_tls", "_watermarks", "state", "transport")

    def __init__(
        self, loop: asyncio.AbstractEventLoop, tls: TlsStream | None, *, high: int, low: int, drain_s: float
    ) -> None:
        self._loop = loop
        self._tls = tls
        self._watermarks = (high, low)
        self._drain_s = drain_s
        self._drain_timer: asyncio.TimerHandle | None = None
        self.state = State.CONNECTING
        self.transport: asyncio.Transport | None = None

    # --- called by the owner

    async def attach(self, sock: socket.socket, *, inbound: bool = True) -> None:
        """Hand a connected socket to the loop. If that fails or is cancelled, `lost` follows."""
        try:
            if inbound:
                await self._loop.connect_accepted_socket(lambda: self, sock)
            else:
                await self._loop.create_connection(lambda: self, sock=sock)
        except OSError:
            sock.close()
            self.abort()
        except asyncio.CancelledError:
            # uvloop closes the transport without `connection_lost`, even after `connection_made`.
            self.abort()
            self._loop.call_soon(self._end, None)
            raise

    def write(self, data: bytes) -> None:
        """Write to the transport, or discard the data if the connection is not open."""
        if self.state is OPEN:
            assert self.transport is not None
            if self._tls is not None:
                try:
                    data = self._tls.encrypt(data)
                except ssl.SSLError:
                    self.abort()
                    return
            self.transport.write(data)

    def pending(self) -> int:
        """Return the number of bytes that the kernel has not accepted yet."""
        return 0 if self.transport is None else self.transport.get_write_buffer_size()

    def finish(self, last: bytes) -> None:
        """Write `last`, half-close, and discard input until EOF or the drain timeout.

        Closing with unread input would reset the connection, and the peer could lose the final bytes (RFC 1122,
        4.2.2.13).
        """
        if self.state is not State.OPEN:
            self.abort()
            return
        transport = self.transport
        assert transport is not None
        if self._tls is not None:
            try:
                last = self._tls.encrypt(last) + self._tls.close_notify()
            except ssl.SSLError:
                self.abort()
                return
        self.state = State.FINISHING
        if last:
            transport.write(last)
        try:
            transport.write_eof()
        except OSError:  # Already reset, but the loop has not reported it yet.
            transport.abort()
            return
        self._resume_reading()
        self._drain_timer = self._loop.call_later(self._drain_s, transport.abort)

    def _resume_reading(self) -> None:
        assert self.transport is not None
        self.transport.resume_reading()

    def abort(self) -> None:
        """Close immediately. The loop calls `lost` later."""
        if self.state >= State.FINISHING and self.transport is None:
            return
        if self.state < State.FINISHING:
            self.state = State.FINISHING
        if self.transport is None:
            self._loop.call_soon(self._end, None)
        else:
            self.transport.abort()

    # --- called by the loop

    def connection_made(self, transport: asyncio.BaseTransport) -> None:  # noqa: D102
        transport = cast("asyncio.Transport", transport)  # uvloop's transport is not a subclass.
        self.transport = transport
        if self.state is not State.CONNECTING:
            transport.abort()
            return
        high, low = self._watermarks
        transport.set_write_buffer_limits(high=high, low=low)
        if self._tls is None:
            self.state = State.OPEN
            self.opened()
        else:
            self.state = State.HANDSHAKING
            self.connected()

    def data_received(self, data: bytes) -> None:  # noqa: D102
        state = self.state
        if state is OPEN:
            if self._tls is None:
                self.received(data)
            else:
                self._decrypt(data)
        elif state is State.HANDSHAKING:
            self.handshake_received(data)

    def eof_received(self) -> None:  # noqa: D102
        # The transport closes itself once its buffer is empty. The timer bounds that wait.
        assert self.transport is not None
        if self.transport.get_write_buffer_size() and self._drain_timer is None:
            self._drain_timer = self._loop.call_later(self._drain_s, self.transport.abort)
        if self.state < State.FINISHING:
            self.state = State.FINISHING
        self._end(None)

    def connection_lost(self, exc: Exception | None) -> None:  # noqa: D102
        if self._drain_timer is not None:
            self._drain_timer.cancel()
            self._drain_timer = None
        self._end(exc)
        self.transport = None
        self._tls = None

    def _end(self, exc: Exception | None) -> None:
        if self.state is not State.CLOSED:
            self.state = State.CLOSED
            self.lost(exc)

    # --- TLS

    def advance(self, data: bytes) -> None:
        """Feed the TLS handshake. A client may send application data of any size with its last handshake message."""
        if len(data) <= CHUNK_BYTES:
            self._advance_piece(data)
            return
        view = memoryview(data)
        for start in range(0, len(data), CHUNK_BYTES):
            if self.state is State.HANDSHAKING:
                self._advance_piece(view[start : start + CHUNK_BYTES])
            elif self.state is State.OPEN:
                self._decrypt(view[start:])
                return

    def _advance_piece(self, data: bytes | memoryview) -> None:
        tls, transport = self._tls, self.transport
        assert tls is not None
        assert transport is not None
        try:
            done = tls.advance(data)
        except ssl.SSLError as error:
            transport.write(tls.outgoing())  # Send the alert that explains the failure.
            self.state = State.FINISHING
            self.tls_failed(error)
            transport.close()
            return
        out = tls.outgoing()
        if out:
            transport.write(out)
        if done:
            self.state = State.OPEN
            self.opened()
            if self.state is State.OPEN:
                self._decrypt(b"")

    def _decrypt(self, data: bytes | memoryview) -> None:
        if len(data) > CHUNK_BYTES:
            view = memoryview(data)
            for start in range(0, len(data), CHUNK_BYTES):
                if self.state is OPEN:
                    self._decrypt(view[start : start + CHUNK_BYTES])
            return
        tls = self._tls
        assert tls is not None
        try:
            plaintext = tls.decrypt(data)
        except ssl.SSLError as error:
            # A corrupt record or a record flood. Report the loss now: earlier requests may be granted in this
            # iteration, and the node must know that it cannot deliver those grants.
            self.tls_failed(error)
            self.abort()
            self._end(None)
            return
        if tls.unsent.pending:
            assert self.transport is not None
            self.transport.write(tls.outgoing())
        if plaintext and self.state is OPEN:
            self.received(plaintext)
        if tls.ended and self.state is OPEN:
            self.closed_by_peer()

    # --- hooks

    def closed_by_peer(self) -> None:
        """Handle the peer's TLS closing alert. A plain transport closes by itself on EOF."""
        self.finish(b"")
        self._end(None)

    def connected(self) -> None:
        """Handle an established TCP connection, before TLS starts."""

    def handshake_received(self, data: bytes) -> None:
        """Handle input during the TLS handshake."""
        self.advance(data)

    def resume_handshake(self, data: bytes) -> None:
        """Continue a handshake that `net.handshakes` deferred."""
        if self.state is State.HANDSHAKING:
            assert self.transport is not None
            self.transport.resume_reading()
            self.advance(data)

    def tls_failed(self, error: ssl.SSLError) -> None:
        """Handle a TLS error. `lost` follows."""

    def opened(self) -> None:
        """Handle a connection that is ready for application data."""
        raise NotImplementedError

    def received(self, data: bytes) -> None:
        """Handle application data. Never called after `finish`, `abort` or `lost`."""
        raise NotImplementedError

    def lost(self, exc: Exception | None) -> None:
        """Handle the end of the connection, once. `exc` is None after an orderly close or a local abort."""
        raise NotImplementedError


def is_timeout(exc: Exception | None) -> bool:
    """Return whether a connection ended because its peer stopped responding."""
    return isinstance(exc, OSError) and exc.errno in _TIMEOUT_ERRNOS


def prepare_socket(sock: socket.socket, user_timeout_ms: int) -> None:
    """Disable Nagle's algorithm and set the timeout for unacknowledged data (RFC 5482)."""
    sock.setblocking(False)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if hasattr(socket, "TCP_USER_TIMEOUT"):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, user_timeout_ms)
