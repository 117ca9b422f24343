"""HTTP/1.1 connections to the admin API, with h11 as the parser.

A command makes a handful of requests, and aiohttp takes longer to import than all the rest of `status` takes to run.
Nothing here uses a proxy or follows a redirect, because either would receive the admin token.
"""

import asyncio
import ssl
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager

import h11

from ticketing.common.inputs.addresses import Address, parse_address
from ticketing.operate.api_client import names

CONNECTIONS_MAX = 6
"""For each node. Further requests wait, within their time limit."""
KEEPALIVE_S = 10.0
"""Shorter than the server's, so that the client never reuses a connection that the server is about to close."""

_READ_BYTES = 1 << 16
_START = b"HTTP/"
_REQUEST_TIMEOUT = 408


class ConnectFailedError(Exception):
    """No connection was made, so the request was not sent. The cause says why."""


class NotHttpError(Exception):
    """The peer's answer is not HTTP."""


class Connection:
    """One connection, with at most one request in progress."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._http = h11.Connection(h11.CLIENT)
        self._start = b""
        """The first bytes of the response. h11 would wait for a whole header, which a client port never sends."""
        self._idle_until_s = 0.0
        self.headers: Mapping[bytes, bytes] = {}
        """Those of the latest response, with lower-case names."""

    async def send(self, request: h11.Request, content: bytes) -> int:
        """Send a request, and return the status of its response."""
        self._start = b""
        events = (request, h11.Data(content), h11.EndOfMessage())
        self._writer.write(b"".join(self._http.send(event) or b"" for event in events))
        while not isinstance(event := await self._next_event(), h11.Response):
            pass
        self.headers = dict(event.headers)
        return event.status_code

    async def read(self) -> bytes:
        """Return the next part of the response's body, or nothing at its end."""
        event = await self._next_event()
        return bytes(event.data) if isinstance(event, h11.Data) else b""

    def park(self) -> bool:
        """Get ready for another request. Return False if the last exchange does not allow one."""
        if not (self._http.our_state is self._http.their_state is h11.DONE) or self._http.trailing_data[0]:
            return False
        self._http.start_next_cycle()
        self._idle_until_s = time.monotonic() + KEEPALIVE_S
        return True

    async def is_fresh(self) -> bool:
        """Return whether a parked connection can still be used: it is recent, open, and has no unread bytes."""
        if time.monotonic() >= self._idle_until_s or self._writer.is_closing():
            return False
        try:
            async with asyncio.timeout(0):
                await self._reader.read(1)
        except OSError as error:
            return isinstance(error, TimeoutError)
        return False

    def close(self) -> None:
        """Close at once. A TLS shutdown would wait for a node that may be frozen."""
        self._writer.transport.abort()

    async def _next_event(self) -> object:
        closed = False
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                received = await self._reader.read(_READ_BYTES)
                closed = not received
                self._start += received[: len(_START) - len(self._start)]
                if not _START.startswith(self._start):
                    raise NotHttpError
                self._http.receive_data(received)
        except h11.RemoteProtocolError:
            raise (ConnectionResetError if closed else NotHttpError) from None
        if isinstance(event, h11.ConnectionClosed):
            raise ConnectionResetError
        return event


class Response:
    """A response whose body has yet to be read."""

    def __init__(self, status: int, connection: Connection, timeout_s: float, deadline: float | None) -> None:
        self.status = status
        self._connection, self._timeout_s, self._deadline = connection, timeout_s, deadline

    def header(self, name: str) -> str:
        """Return the value of a header, or an empty string."""
        return self._connection.headers.get(name.lower().encode(), b"").decode("latin-1")

    async def read(self) -> bytes:
        """Return the next part of the body, or nothing at its end."""
        deadline = self._deadline or asyncio.get_running_loop().time() + self._timeout_s
        try:
            async with asyncio.timeout_at(deadline):
                return await self._connection.read()
        except TimeoutError:
            if self._deadline:
                raise
            # After Ctrl-Z or a stalled terminal, the timer fires although the node's bytes have long arrived.
            async with asyncio.timeout(self._timeout_s / 50):
                return await self._connection.read()


class Pool:
    """The connections of one `AdminClient`, for one event loop."""

    def __init__(
        self, tls: Callable[[], ssl.SSLContext] | None, headers: Callable[[], Mapping[str, str]]
    ) -> None:
        """`tls` is called for each new connection, and `headers` for each request."""
        self._tls = tls
        self._headers = headers
        self._slots: dict[str, asyncio.Semaphore] = defaultdict(lambda: asyncio.Semaphore(CONNECTIONS_MAX))
        self._idle: dict[str, list[Connection]] = defaultdict(list)
        self._open: set[Connection] = set()

    @asynccontextmanager
    async def request(
        self, address: str, method: str, path: str, content: bytes, timeout_s: float, *, stream: bool
    ) -> AsyncIterator[Response]:
        """Yield the response. `timeout_s` limits the whole exchange, or each silence of a stream's body.

        Raises `TimeoutError`, `ConnectFailedError`, `NotHttpError`, `OSError` if the connection is lost, and
        `ValueError` if the path or a header cannot be sent.
        """
        request = self._head(address, method, path, content)
        deadline = asyncio.get_running_loop().time() + timeout_s
        slots = self._slots[address]
        async with asyncio.timeout_at(deadline):
            await slots.acquire()
        connection = None
        try:
            async with asyncio.timeout_at(deadline):
                status = None
                if connection := await self._reuse(address):
                    try:
                        status = await connection.send(request, content)
                    except OSError:
                        # The node may have restarted since the last request. A command may have taken effect.
                        if method != "GET":
                            raise
                    # A proxy's 408 can cross our request. It says that no request was read (RFC 9110, 15.5.9).
                    if status in (None, _REQUEST_TIMEOUT):
                        status = None
                        self._close(connection)
                if connection is None or status is None:
                    connection = await self._connect(address)
                    status = await connection.send(request, content)
            yield Response(status, connection, timeout_s, None if stream else deadline)
        finally:
            slots.release()
            if connection in self._open and connection.park():
                self._idle[address].append(connection)
            elif connection is not None:
                self._close(connection)

    async def aclose(self) -> None:
        """Close all connections. Requests in progress fail."""
        self._idle.clear()
        for connection in list(self._open):
            self._close(connection)
        await asyncio.sleep(0)  # The sockets close in the loop's next iteration.

    def _head(self, address: str, method: str, path: str, content: bytes) -> h11.Request:
        headers = [
            (name.encode(), value.encode(errors="surrogateescape"))
            for name, value in {"Host": self._host(address), **self._headers()}.items()
        ]
        if content:
            headers.append((b"Content-Type", b"application/json"))
        if content or method != "GET":
            headers.append((b"Content-Length", b"%d" % len(content)))
        try:
            return h11.Request(method=method, target=path, headers=headers)
        except h11.LocalProtocolError:
            raise ValueError("invalid path or header") from None  # h11's message would show the token.

    def _host(self, address: str) -> str:
        """Return the `Host` header. Proxies route by its exact text, so it omits a final dot and the default port."""
        host, port = parse_address(address)
        return str(Address(host.rstrip("."), port)).removesuffix(":443" if self._tls else ":80")

    async def _reuse(self, address: str) -> Connection | None:
        while self._idle[address]:
            connection, fresh = self._idle[address].pop(), False
            try:
                if fresh := await connection.is_fresh():
                    return connection
            finally:
                if not fresh:
                    self._close(connection)
        return None

    async def _connect(self, address: str) -> Connection:
        tls = self._tls() if self._tls else None
        try:
            connection = Connection(*await names.open_connection(*parse_address(address), tls))
        except OSError as error:
            raise ConnectFailedError from error
        self._open.add(connection)
        return connection

    def _close(self, connection: Connection) -> None:
        self._open.discard(connection)
        connection.close()
