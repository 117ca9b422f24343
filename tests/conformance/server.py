"""A scripted server that speaks the wire protocol and misbehaves on request."""

import asyncio
import base64
import contextlib
import secrets
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from tests.conformance import wire
from tests.conformance.wire import Frame
from tests.support.fake_server import stop_listening

FIRST_TOKEN = 1_700_000_000 << 20
DOMAIN = f"{FIRST_TOKEN}.00000000000000aa"
OWN = "own"
"""A placeholder for the server's own address."""
NEXT_S = 30.0
"""How long to wait for something that a client should do immediately."""
KEEP_ALIVE_S = 3.0
PROBE = "probe"
"""Servers only count and refuse acquires of this key."""


class Request(NamedTuple):
    """A client frame, with its session and arrival time."""

    session: Session
    frame: Frame
    at: float

    def grant(self, token: int, waited_ms: int = 0, slot: int | None = None) -> None:
        """Reply with `G`, or with `P` if there is a slot."""
        number, key = self.frame.number, self.frame.key
        if slot is not None:
            self.session.send(wire.permit(token, number, slot, waited_ms, key))
        else:
            assert self.frame.opcode in wire.ACQUIRE, self.frame
            self.session.send(wire.granted_waited(token, number, waited_ms, key))

    def grant_slots(self, token: int, *slots: int, waited_ms: int = 0) -> None:
        """Reply with `Y`."""
        self.session.send(wire.permits(token, self.frame.number, wire.mask(slots), waited_ms, self.frame.key))

    def state(self, version: int, *holders: tuple[object, ...], **fields: Any) -> None:
        """Reply to an `I` with `S`."""
        self.session.send(wire.state(self.frame.number, self.frame.key, version, *holders, **fields))

    def explain(self, cause: str, number: int = 0, who: str = "", reason: str = "", key: str = "") -> None:
        """Send `Z`, by default about the request's first key. The reply must follow."""
        assert self.session.reads_explanations, "the client has not sent `Z`"
        key = key or self.frame.key.decode()
        self.session.send(wire.explanation(self.frame.number, cause, key, number, who, reason))

    def answer(self, opcode: str) -> None:
        """Reply with an opcode that echoes the request's number and key.

        Clients resend slow releases and cancels, so a repeat automatically gets the same reply.
        """
        if self.frame.opcode in "RC":
            self.session.server.answered[self.frame.raw] = opcode
        self.session.send(wire.numbered(opcode, self.frame.number, self.frame.key))


class Session(asyncio.Protocol):
    """The server side of one connection."""

    def __init__(self, server: Server) -> None:
        self.server = server
        self.nonce = base64.urlsafe_b64encode(secrets.token_bytes(32)).rstrip(b"=").decode()
        self.response: bytes | None = None
        self.hello = b""
        self.hello_at = 0.0
        self.reads_queue_full = False
        self.reads_explanations = False
        self.learns_members = False
        self.clock_samples: list[Frame] = []
        self.received = bytearray()
        """Every byte that the client sent."""
        self.connected_at = time.monotonic()
        self.ended_at = 0.0
        self.ended = asyncio.Event()
        self.opened = asyncio.Event()
        """The first line was sent."""
        self.cut = False
        """A firewall drops this connection's packets in both directions."""
        self._buffer = bytearray()
        self._transport: asyncio.Transport | None = None

    @property
    def open(self) -> bool:
        """Whether the handshake has finished and the connection is still open."""
        return self.opened.is_set() and not self.ended.is_set()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        server = self.server
        server.sessions.append(self)
        server.changed.set()
        if server.refuses_connections:
            transport.abort()
        elif not server.silent:
            self.send(
                server.banner(self) if callable(server.banner) else server.banner or self.usual_banner()
            )

    def usual_banner(self) -> bytes:
        server = self.server
        head = "TICKETING/1+x+w+r+i+m+f+c"
        head += "+p" if server.explains else ""
        head += "+o" if server.in_outage else ""
        head += "+s" if server.standalone else ""
        head += f"+u={server.cluster_id}" if server.cluster_id else ""
        head += f"+d={server.domain}" if server.domain else ""
        head += f"+n={server.address}"
        return f"{head} {self.nonce}\n".encode()

    def data_received(self, data: bytes) -> None:
        self.received += data
        self.server.changed.set()
        if self.server.deaf or self.cut:
            return
        self._buffer += data
        if self.response is None:
            line, newline, rest = bytes(self._buffer).partition(b"\n")
            if not newline:
                return
            self.response = line + newline
            self._buffer = bytearray(rest)
            if self.server.tokens and not any(
                wire.digest(token, self.nonce) == self.response for token in self.server.tokens
            ):
                self.send(wire.text("E", "auth_failed"))
                self.end()
                return
            if not self.server.holds_first_line:
                self.first_line()
        try:
            frames = wire.frames(self._buffer)
        except ValueError as error:
            self.server.fault = str(error)
            self.end()
            return
        for frame in frames:
            self._handle(frame)

    def _handle(self, frame: Frame) -> None:
        if frame.opcode == "H":
            self.hello, self.hello_at = frame.raw, time.monotonic()
        elif frame.opcode == "F":
            if frame.raw != b"F\n" or self.reads_queue_full:
                self.server.fault = f"unexpected frame {frame.raw!r}"
            self.reads_queue_full = True
        elif frame.opcode == "Z":
            if frame.raw != b"Z\n" or self.reads_explanations or not self.server.explains:
                self.server.fault = f"unexpected frame {frame.raw!r}"
            self.reads_explanations = True
        elif frame.opcode == "O":
            if frame.raw != b"O\n" or self.learns_members or not self.server.cluster_id:
                self.server.fault = f"unexpected frame {frame.raw!r}"
            self.learns_members = True
            self.send(wire.text("O", " ".join(self.server.members or [self.server.address])))
        elif frame.opcode == "W" and frame.number == 0:
            self.clock_samples.append(frame)
        elif frame.opcode != "\n":
            self.server.take(Request(self, frame, time.monotonic()))

    def first_line(self) -> None:
        """Finish the handshake."""
        server = self.server
        leader = server.address if server.leader == OWN else server.leader
        self.send((wire.text("L", leader) if leader else b"\n") + server.behind_first_line)
        server.behind_first_line = b""
        self.opened.set()
        server.changed.set()

    def eof_received(self) -> None:
        # A TLS transport would wait for close_notify, which not every client sends.
        self._mark_closed()

    def connection_lost(self, exc: Exception | None) -> None:
        self._mark_closed()

    def _mark_closed(self) -> None:
        if not self.ended.is_set():
            self.ended_at = time.monotonic()
            self.ended.set()
            self.server.changed.set()

    def send(self, data: bytes) -> None:
        """Write bytes, unless the connection has closed or is cut."""
        if self.server.round_trip_s:
            asyncio.get_running_loop().call_later(self.server.round_trip_s, self._write, data)
        else:
            self._write(data)

    def _write(self, data: bytes) -> None:
        assert self._transport is not None
        if not (self.ended.is_set() or self.cut):
            self._transport.write(data)

    def end(self) -> None:
        assert self._transport is not None
        self._transport.close()

    async def wait_closed(self, within_s: float = NEXT_S) -> float:
        """Wait for the connection to close and return the time at which it did."""
        async with asyncio.timeout(within_s):
            await self.ended.wait()
        return self.ended_at


class Server:
    """Listens on a free loopback port. By default it is a leader that accepts any client token."""

    def __init__(self, **options: Any) -> None:
        self.address = ""
        self.listens_on = ("127.0.0.1", 0)
        self.in_outage = False
        """The banner says that the node has known no leader for seconds."""
        self.round_trip_s = 0.0
        """Delays everything that the server sends."""
        self.scripts_inspections = False
        """Whether the scenario sees `I`. Otherwise the server refuses it, as clients ask after every timeout."""
        self.explains = False
        """The banner has `+p`, so the client must ask for explanations."""
        self.standalone = False
        self.domain: str | None = DOMAIN
        self.cluster_id = ""
        self.members: list[str] = []
        """The addresses in the reply to `O`. If there are none, the server lists itself."""
        self.leader: str | None = OWN
        self.tokens: tuple[str, ...] = ()
        self.tls: ssl.SSLContext | None = None
        self.banner: bytes | Callable[[Session], bytes] | None = None
        self.silent = False
        """Sends no banner."""
        self.deaf = False
        """Records bytes without parsing them."""
        self.holds_first_line = False
        self.behind_first_line = b""
        """Bytes to send in the same write as the next first line."""
        self.refuses_connections = False
        self.keeps_alive = True
        self.answers: Callable[[Request], None] | None = None
        """If set, handles requests instead of queueing them for `next`."""
        for name, value in options.items():
            assert hasattr(self, name), name
            setattr(self, name, value)
        self.sessions: list[Session] = []
        self.probes = 0
        self.log: list[Request] = []
        self.answered: dict[bytes, str] = {}
        """Releases and cancels that were answered."""
        self.fault = ""
        """A protocol violation by a client."""
        self._inbox: asyncio.Queue[Request] = asyncio.Queue()
        self._listening: asyncio.Server | None = None
        self._tasks: list[asyncio.Task[None]] = []
        self.changed = asyncio.Event()
        """Set whenever a connection opens, sends data or closes."""

    @property
    def remote_address(self) -> str:
        """A spelling that reaches this server, but that clients do not classify as loopback."""
        return self.address.replace("127.0.0.1", "0.0.0.0")

    async def start(self) -> None:
        sock = socket.create_server(self.listens_on)
        self.address = "{}:{}".format(*sock.getsockname())
        loop = asyncio.get_running_loop()
        self._listening = await loop.create_server(
            lambda: Session(self), sock=sock, ssl=self.tls, ssl_shutdown_timeout=1 if self.tls else None
        )
        self._tasks.append(asyncio.create_task(self._keep_alive()))

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task
        self._tasks.clear()
        if self._listening is not None:
            await stop_listening(self._listening)
            self._listening = None
        for session in self.sessions:
            session.end()

    async def _keep_alive(self) -> None:
        while True:
            await asyncio.sleep(KEEP_ALIVE_S)
            if self.keeps_alive:  # Scenarios that write partial frames turn this off.
                self.broadcast(wire.KEEP_ALIVE)

    def take(self, request: Request) -> None:
        if request.frame.key == PROBE.encode():
            # A client cancels a probe that is on its way when the leader changes.
            self.probes += request.frame.opcode != "C"
            request.answer("N" if request.frame.opcode == "C" else "B")
            return
        if request.frame.opcode == "I" and not self.scripts_inspections:
            request.answer("B")
            return
        self.log.append(request)
        if request.frame.raw in self.answered:
            request.answer(self.answered[request.frame.raw])
            return
        if self.answers is not None:
            self.answers(request)
        else:
            self._inbox.put_nowait(request)

    async def next(self, opcodes: str, within_s: float = NEXT_S) -> Request:
        """Return the next request and assert that it has one of these opcodes."""
        async with asyncio.timeout(within_s):
            request = await self._unanswered()
        assert request.frame.opcode in opcodes, f"one of {opcodes} was expected: {request.frame}"
        return request

    async def _unanswered(self) -> Request:
        request = await self._inbox.get()
        while request.frame.raw in self.answered:  # The client resent it before the reply.
            request.answer(self.answered[request.frame.raw])
            request = await self._inbox.get()
        return request

    @property
    def unread(self) -> list[Frame]:
        """The requests that `next` has not returned yet."""
        return [request.frame for request in self._inbox._queue]  # type: ignore[attr-defined]

    async def expect_silence(self, for_s: float) -> None:
        """Assert that no request arrives for this long."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(for_s):
                request = await self._unanswered()
                raise AssertionError(f"unexpected request: {request.frame}")

    def broadcast(self, data: bytes) -> None:
        for session in self.open_sessions:
            session.send(data)

    def cut(self) -> list[Session]:
        """Drop everything on the established connections from now on, and return them. New ones work."""
        sessions = self.open_sessions
        for session in sessions:
            session.cut = True
        return sessions

    def name_leader(self, address: str) -> None:
        """Send a leader hint to open sessions, and to later ones in their first line."""
        self.leader = address
        self.broadcast(wire.text("L", address))

    async def list_members(self, *addresses: str) -> None:
        """Send a list of members to the sessions that have asked, once there is one, and to later ones."""
        self.members = list(addresses)
        await self.until(lambda: any(each.learns_members for each in self.open_sessions), "the request `O`")
        for session in self.open_sessions:
            if session.learns_members:
                session.send(wire.text("O", " ".join(addresses)))

    @property
    def open_sessions(self) -> list[Session]:
        return [session for session in self.sessions if session.open]

    async def session(self, number: int = 0) -> Session:
        """Wait for the connection with this index."""
        await self.until(lambda: len(self.sessions) > number, f"connection {number}")
        return self.sessions[number]

    async def opened(self, count: int = 1) -> list[Session]:
        """Wait until `count` sessions are open at both ends. A hello proves that the client read the first line."""
        await self.until(
            lambda: sum(bool(each.hello) for each in self.open_sessions) >= count,
            f"{count} open sessions",
        )
        return self.open_sessions

    async def until(self, condition: Callable[[], bool], what: str, within_s: float = NEXT_S) -> None:
        deadline = time.monotonic() + within_s
        while not condition():
            left = deadline - time.monotonic()
            assert left > 0, f"not within {within_s:g} s: {what}"
            self.changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(min(left, 0.25)):
                    await self.changed.wait()
