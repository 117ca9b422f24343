"""A raw protocol client. It sends exactly what a test asks for, without validation or retries."""

import asyncio
import contextlib
import os
import ssl
import time
from collections import deque
from typing import NamedTuple, cast

from ticketing.protocol import frames
from ticketing.protocol.decoder import Reply, ReplyDecoder
from ticketing.protocol.fields import OWNER_TOP_BIT, split_address
from ticketing.protocol.handshake import Banner, ClientHandshake

_ABOUT_ACQUIRES = b"AGTBVPKUJS"


class Response(NamedTuple):
    """The response to one request."""

    what: str
    """The frame's opcode letter."""
    token: int
    """The fencing token of a grant, or the echoed identifier for R, N, X and D."""
    owner: int
    waited_ms: int
    key: bytes
    at: float
    """When it was read, on the monotonic clock."""


class SessionClosedError(ConnectionError):
    """The session closed before the response. `last` is the final `M` or `E` frame, if any."""

    def __init__(self, last: str) -> None:
        super().__init__(last or "closed without a final frame")
        self.last = last


class WireSession(asyncio.Protocol):
    """One authenticated session."""

    def __init__(self, token: str) -> None:
        loop = asyncio.get_running_loop()
        self._handshake = ClientHandshake(token)
        self._decoder = ReplyDecoder()
        self._transport: asyncio.Transport | None = None
        self._pending: dict[tuple[bool, int, bytes], deque[asyncio.Future[Response]]] = {}
        self._ready: asyncio.Future[None] = loop.create_future()
        self.over: asyncio.Future[str] = loop.create_future()
        """Resolves to the final `M` or `E` frame, or an empty string, when the session closes."""
        self.leader: str | None = None
        """The most recently announced leader."""
        self.last = ""
        self.explanations: list[frames.Explanation] = []
        self.members: list[str] = []
        self.unasked: list[Response] = []
        """Responses that match no request."""

    @classmethod
    async def open(
        cls, address: str, token: str, *, tls: ssl.SSLContext | None = None, within_s: float = 5.0
    ) -> WireSession:
        """Open a session. Raise `SessionClosedError` if the node refuses it."""
        host, port = split_address(address)
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(within_s):
            _transport, session = await loop.create_connection(lambda: cls(token), host, port, ssl=tls)
            try:
                await session._ready
            except BaseException:
                await session.close()
                raise
        return session

    @property
    def banner(self) -> Banner:
        assert self._handshake.banner is not None
        return self._handshake.banner

    @property
    def is_open(self) -> bool:
        return not self.over.done()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def data_received(self, data: bytes) -> None:
        assert self._transport is not None
        if not self._ready.done():
            response = self._handshake.feed(data)
            if response:
                self._transport.write(response)
            if self._handshake.outcome is None:
                return
            if self._handshake.outcome != "ready":
                self.last = f"E{self._handshake.outcome}"
                self._transport.close()
                return
            self.leader = self._handshake.leader
            self._ready.set_result(None)
            data = self._handshake.rest
        for reply in self._decoder.feed(data):
            self._handle(reply)
        assert self._decoder.problem is None, self._decoder.detail

    def _handle(self, reply: Reply) -> None:
        opcode, token, owner, waited_ms, key = reply
        letter = chr(opcode)
        if opcode == frames.LEADER:
            self.leader = key.decode()
        elif opcode == frames.EXPLANATION:
            self.explanations.append(frames.parse_explanation(key))
        elif opcode == frames.MEMBERS:
            self.members = key.decode().split()
        elif opcode in (frames.MOVED, frames.ERROR):
            self.last = letter + key.decode()
        else:
            response = Response(letter, token, owner, waited_ms, key, time.monotonic())
            key = key.partition(b"\r")[0]
            pending = self._pending.get((opcode in _ABOUT_ACQUIRES, owner or token, key))
            if opcode == frames.DENIED:
                pending = self._pending.get((True, token, key)) or pending
            if pending:
                future = pending.popleft()
                if not future.done():
                    future.set_result(response)
            else:
                self.unasked.append(response)

    def connection_lost(self, exc: Exception | None) -> None:
        over = SessionClosedError(self.last)
        if not self._ready.done():
            self._ready.set_exception(over)
        for pending in self._pending.values():
            for future in pending:
                if not future.done():
                    future.set_exception(over)
                    future.exception()  # Mark it as retrieved; the test may not await it.
        if not self.over.done():
            self.over.set_result(self.last)

    def send(self, data: bytes) -> None:
        """Send raw bytes."""
        assert self._transport is not None
        if not self._transport.is_closing():
            self._transport.write(data)

    def _request(self, about_acquire: bool, ident: int, key: bytes, frame: bytes) -> asyncio.Future[Response]:
        future: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        if self.over.done():
            future.set_exception(SessionClosedError(self.last))
            future.exception()
            return future
        self._pending.setdefault((about_acquire, ident, key), deque()).append(future)
        self.send(frame)
        return future

    def acquire(
        self, key: bytes, wait: int, lease: int, *, owner: int | None = None, published: bool = False
    ) -> asyncio.Future[Response]:
        """Send `Q` immediately, or the legacy `A` if `published` is set."""
        owner = fresh_owner() if owner is None else owner
        encode = frames.encode_acquire if published else frames.encode_q
        return self._request(True, owner, key, encode(wait, lease, owner, key))

    def acquire_group(
        self, keys: list[bytes], wait: int, lease: int, limit: int = 0, options: frames.Options | None = None
    ) -> asyncio.Future[Response]:
        """Send a new `W` request for a key set or, with `limit`, for a permit or a reader."""
        owner, now_us = fresh_owner(), time.monotonic_ns() // 1000
        frame = frames.encode_w(wait, lease, owner, keys, limit, now_us, now_us, options)
        return self._request(True, owner, keys[0], frame)

    def inspect(self, key: bytes, version: int = frames.AT_ONCE, token: int = 0) -> asyncio.Future[Response]:
        """Send `I`. In an `S` response, `key` is the whole text."""
        ident = fresh_owner()
        return self._request(True, ident, key, frames.encode_inspect(ident, key, version, token))

    def release(self, token: int, key: bytes) -> asyncio.Future[Response]:
        return self._request(False, token, key, frames.encode_release(token, key))

    def extend(self, token: int, lease: int, key: bytes) -> asyncio.Future[Response]:
        return self._request(False, token, key, frames.encode_extend(token, lease, key))

    def cancel(self, owner: int, key: bytes) -> asyncio.Future[Response]:
        return self._request(False, owner, key, frames.encode_cancel(owner, key))

    async def close(self) -> None:
        """Close the session immediately."""
        if self._transport is not None:
            self._transport.abort()
            await asyncio.wait([self.over])


def fresh_owner() -> int:
    """Return a random owner ID."""
    return int.from_bytes(os.urandom(8)) | OWNER_TOP_BIT


async def bytes_until_closed(address: str, sent: bytes, within_s: float = 10.0) -> bytes:
    """Send raw bytes on a new connection, and return everything received until it closes."""
    host, port = split_address(address)
    async with asyncio.timeout(within_s):
        reader, writer = await asyncio.open_connection(host, port)
        try:
            writer.write(sent)
            return await reader.read()
        except ConnectionResetError:
            return b""
        finally:
            writer.transport.abort()
            with contextlib.suppress(OSError):
                await writer.wait_closed()
