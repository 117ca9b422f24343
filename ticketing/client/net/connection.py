"""Keep one session open to one address, and reconnect with back-off when it closes."""

from __future__ import annotations

import asyncio
import logging
import os
import random
import socket
import ssl
from collections.abc import Callable

from ticketing.client.net.resolver import Resolver, SocketAddress
from ticketing.client.net.session import STEP_NS, CloseReason, Session
from ticketing.client.settings import Settings
from ticketing.client.threads import disconnect_descriptor
from ticketing.protocol.fields import split_address
from ticketing.protocol.frames import AUTH_FAILED
from ticketing.units import SECOND

BACKOFF_MIN_S = 0.1
BACKOFF_MAX_S = 3.2
SHORT_SESSION_NS = SECOND
"""A shorter session does not reset the back-off."""
REDIAL = "redial"
"""A session that is closed with this kind is replaced at once."""
_STEP_S = STEP_NS / SECOND


def jitter(pause: float) -> float:
    """Return a random 50 to 100 % of a pause, independently of the application's seed and of forks."""
    return pause * random.SystemRandom().uniform(0.5, 1.0)


class Backoff:
    """Exponential pauses. Jitter applies after the cap, so that clients stay spread out in a long outage."""

    def __init__(self) -> None:
        self._next_s = BACKOFF_MIN_S

    def pause_s(self) -> float:
        """Return the pause before the next attempt."""
        pause, self._next_s = self._next_s, min(self._next_s * 2, BACKOFF_MAX_S)
        return jitter(pause)

    def reset(self) -> None:
        """Start again from the shortest pause."""
        self._next_s = BACKOFF_MIN_S


class Connection:
    """The reconnect cycle for one address.

    Only dialling runs in a task, so an application that cancels all tasks does not close any session.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        settings: Settings,
        address: str,
        number: int,
        new_session: Callable[[str, str], Session],
        on_down: Callable[[Connection], None],
    ) -> None:
        """`on_down` is called after each failed attempt and each closed session."""
        self.address = address
        self.node = address
        """The node that the latest session reached."""
        self.attempted = False
        """The first attempt has succeeded or failed."""
        self.session: Session | None = None
        self.error: CloseReason | None = None
        """Why the last attempt or session failed. None while a session is open."""
        self.failures = 0
        """Consecutive attempts that produced no session."""
        self._loop = loop
        self._settings = settings
        self._new_session = new_session
        self._on_down = on_down
        self._host, port = split_address(address)
        self._resolver = Resolver(self._host, port)
        self._backoff = Backoff()
        self._rotation = number
        self._tokens = settings.access.tokens
        self._spelling = 0
        self._socket: socket.socket | None = None
        self._pending: asyncio.Task[Session] | asyncio.TimerHandle | None = None
        self._established = self._stopped = False

    @property
    def configured(self) -> bool:
        """Whether the address comes from the configuration, and not from a leader hint."""
        return self.address in self._settings.access.addresses

    @property
    def has_old_token(self) -> bool:
        """Whether the client token has changed since the latest attempt."""
        return self._tokens != self._settings.access.tokens

    @property
    def is_indirect(self) -> bool:
        """Whether a configured address has a session to a node with another address, as behind a load balancer."""
        return (
            self.configured and self.session is not None and self.session.open and self.node != self.address
        )

    def dial(self) -> None:
        """Start an attempt."""
        if not self._stopped:
            self._pending = self._loop.create_task(self._open_session(), name=f"ticketing {self.address}")
            self._pending.add_done_callback(self._dialled)

    def skip_backoff(self) -> None:
        """Dial now if the connection is pausing between attempts."""
        if self._pending is not None and not isinstance(self._pending, asyncio.Task):
            self._pending.cancel()
            self.dial()

    def mark_established(self, node: str) -> None:
        """Record that the pool accepted the session."""
        self._established = self.attempted = True
        self.node = node
        self.error = None

    def stop(self) -> list[asyncio.Future[Session] | asyncio.Future[None]]:
        """Close the session and stop reconnecting. The returned futures complete when the socket is closed."""
        self._stopped = True
        if self._pending is not None:
            self._pending.cancel()
        if self.session is not None:
            self.session.close("closed", "the client closed the connection", flush=True)
        closing = (self._pending, self.session and self.session.disconnected)
        return [future for future in closing if isinstance(future, asyncio.Future)]

    def drop_socket(self) -> None:
        """Give up this process's reference to the socket without using the loop or sending anything."""
        self._stopped = True
        if self._socket is not None:
            disconnect_descriptor(self._socket.fileno())

    def _dialled(self, task: asyncio.Task[Session]) -> None:
        if task.cancelled():  # `asyncio.run` cancels all tasks when it ends, which is no failure to report
            self._down(CloseReason("closed", "the attempt was cancelled"), logging.DEBUG)
        elif (error := task.exception()) is None:
            task.result().closed.add_done_callback(lambda closed: self._down(closed.result()))
        else:
            self._down(_dial_failure(error))

    def _down(self, reason: CloseReason, level: int = 0) -> None:
        if self._stopped:
            return
        if self.session is not None and self._settings.clock() - self.session.opened_ns >= SHORT_SESSION_NS:
            self._backoff.reset()
        self.failures = 0 if self._established else self.failures + 1
        self._established = False
        self.session = self._socket = None
        if reason.kind != REDIAL:
            self._settings.access.reload()
        if reason.kind == AUTH_FAILED:
            self._spelling = (self._spelling + 1) % len(self._tokens)
        if reason.kind == REDIAL or (reason.kind == AUTH_FAILED and (self._spelling or self.has_old_token)):
            self.failures = 0
            self.dial()
            return
        self.error = reason
        self.attempted = True
        pause = self._backoff.pause_s()
        level = level or (logging.WARNING if self.failures <= 1 else logging.INFO)
        self._settings.logger.log(level, "%s: %s; retrying in %.1f s", self.address, reason.detail, pause)
        self._pending = self._loop.call_later(pause, self.dial)
        self._on_down(self)

    async def _open_session(self) -> Session:
        sock = await self._connect_any()
        if self.has_old_token:
            self._tokens, self._spelling, self.error = self._settings.access.tokens, 0, None
        session = self.session = self._new_session(self.address, self._tokens[self._spelling])
        tls = self._settings.access.current_tls()
        try:
            async with asyncio.timeout(_STEP_S):
                await self._loop.create_connection(
                    lambda: session,
                    sock=sock,
                    ssl=tls,
                    server_hostname=self._host if tls else None,
                    ssl_shutdown_timeout=1 if tls else None,
                )
        except BaseException:
            sock.close()
            session.close("io", "the connection attempt failed")
            raise
        return session

    async def _connect_any(self) -> socket.socket:
        """Try the host's IP addresses one after another, within one step's time in total."""
        async with asyncio.timeout(_STEP_S):
            found = await self._resolver.addresses()
            # The next attempt, and a second connection to the same host, start with a different address.
            first = self._rotation % len(found)
            self._rotation += 1
            *others, last = found[first:] + found[:first]
            for target in others:
                try:
                    async with asyncio.timeout(_STEP_S / min(len(found), 4)):
                        return await self._connect(target)
                except OSError:  # includes TimeoutError
                    continue
            return await self._connect(last)

    async def _connect(self, target: SocketAddress) -> socket.socket:
        family, address = target
        # asyncio disables Nagle's algorithm only if the socket names IPPROTO_TCP.
        sock = self._socket = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
        try:
            sock.setblocking(False)
            await self._loop.sock_connect(sock, address)
            if sock.getsockname() == sock.getpeername():
                # The kernel chose the target port as the source port, so nothing listens there.
                raise ConnectionRefusedError("connected to itself")  # noqa: TRY301
        except BaseException:
            sock.close()
            raise
        return sock


def _dial_failure(error: BaseException) -> CloseReason:
    if isinstance(error, TimeoutError):
        return CloseReason("io", f"no connection within {_STEP_S:.0f} s")
    if isinstance(error, ssl.SSLCertVerificationError):
        return CloseReason("tls", f"the server's certificate is not trusted: {error.verify_message}")
    if isinstance(error, ssl.SSLError):
        return CloseReason("io", f"the TLS handshake failed: {error}")
    if isinstance(error, ConnectionError) and error.errno:
        return CloseReason("io", f"cannot connect: {os.strerror(error.errno).lower()}")
    return CloseReason("io", f"cannot connect: {str(error) or type(error).__name__}")
