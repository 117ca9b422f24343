"""Raw test connections from several loopback source addresses."""

import asyncio
import contextlib
import socket
import ssl
import struct
from collections.abc import Awaitable, Callable, Iterable
from types import TracebackType

from ticketing.protocol.fields import split_address
from ticketing.server.shell.net.tls import TlsStream

SOURCES = tuple(f"127.0.0.{number}" for number in range(2, 9))
"""Source addresses other than the bystander's 127.0.0.1."""


async def _line(read: Callable[[float], Awaitable[bytes]], within_s: float) -> bytes:
    """Read until the data contains a newline, or until EOF."""
    found = b""
    while b"\n" not in found and (more := await read(within_s)):
        found += more
    return found


class RawConnection:
    """One connection. Reads treat a reset as EOF."""

    def __init__(self, sock: socket.socket) -> None:
        self._sock = sock
        self._loop = asyncio.get_running_loop()
        self.was_reset = False
        """A send failed because the node closed the connection."""

    @classmethod
    async def dial(cls, address: str, *, source: str = "127.0.0.1", window: int = 0) -> RawConnection:
        """Connect from `source`. `window` sets the receive buffer size."""
        sock = socket.socket()
        try:
            if window:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, window)
            sock.setblocking(False)
            sock.bind((source, 0))
            await asyncio.get_running_loop().sock_connect(sock, split_address(address))
        except BaseException:
            sock.close()
            raise
        return cls(sock)

    async def send(self, data: bytes, within_s: float = 5.0) -> bool:
        """Send data. Return False if the node has closed the connection or stopped reading."""
        try:
            async with asyncio.timeout(within_s):
                await self._loop.sock_sendall(self._sock, data)
        except TimeoutError:
            return False
        except OSError:
            self.was_reset = True
            return False
        return True

    async def read(self, within_s: float = 12.0) -> bytes:
        """Return the next bytes, or nothing at EOF."""
        try:
            async with asyncio.timeout(within_s):
                return await self._loop.sock_recv(self._sock, 65_536)
        except ConnectionError:
            return b""

    async def some(self) -> bytes:
        """Return the next bytes, or raise `ConnectionError` at EOF."""
        data = await self.read()
        if not data:
            raise ConnectionError("the other side has ended it")
        return data

    async def line(self, within_s: float = 15.0) -> bytes:
        """Read until the data contains a newline."""
        return await _line(self.read, within_s)

    async def ended(self, within_s: float = 12.0) -> bytes:
        """Read until the node closes the connection, or raise `TimeoutError`."""
        found = b""
        async with asyncio.timeout(within_s):
            while more := await self.read(within_s):
                found += more
        return found

    def reset(self) -> None:
        """Close with a TCP reset."""
        self._sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()

    def close(self) -> None:
        """Close the socket. The caller must cancel any pending read or write."""
        if self._sock.fileno() >= 0:
            # A new socket may reuse this descriptor before a cancelled reader has unregistered.
            self._loop.remove_reader(self._sock)
            self._loop.remove_writer(self._sock)
        self._sock.close()

    def __enter__(self) -> RawConnection:
        return self

    def __exit__(
        self, _kind: type[BaseException] | None, _error: BaseException | None, _trace: TracebackType | None
    ) -> None:
        self.close()


class RawTlsConnection:
    """A raw connection with a completed TLS handshake."""

    def __init__(self, plain: RawConnection, stream: TlsStream) -> None:
        self.plain = plain
        self.stream = stream

    @classmethod
    async def dial(
        cls, address: str, context: ssl.SSLContext, *, source: str = "127.0.0.1", window: int = 0
    ) -> RawTlsConnection:
        """Connect, or raise `ssl.SSLError` or `ConnectionError`."""
        plain = await RawConnection.dial(address, source=source, window=window)
        stream = TlsStream(context, dialled_host=split_address(address)[0])
        done = stream.advance(b"")
        try:
            while True:
                await plain.send(stream.outgoing())
                if done:
                    return cls(plain, stream)
                done = stream.advance(await plain.some())
        except BaseException:
            plain.close()
            raise

    async def send(self, data: bytes, within_s: float = 5.0) -> bool:
        return await self.plain.send(self.stream.encrypt(data), within_s)

    async def read(self, within_s: float = 12.0) -> bytes:
        """Return the next plaintext, or nothing at EOF."""
        while data := await self.plain.read(within_s):
            if plaintext := self.stream.decrypt(data):
                return plaintext
        return b""

    async def line(self, within_s: float = 15.0) -> bytes:
        return await _line(self.read, within_s)

    async def ended(self, within_s: float = 12.0) -> bytes:
        return await self.plain.ended(within_s)

    def close(self) -> None:
        self.plain.close()


async def dial_all(address: str, count: int, sources: Iterable[str] = ("127.0.0.1",)) -> list[RawConnection]:
    """Try `count` connections and return those that succeed."""
    named = tuple(sources)
    found = await asyncio.gather(
        *(RawConnection.dial(address, source=named[number % len(named)]) for number in range(count)),
        return_exceptions=True,
    )
    for failure in found:
        if isinstance(failure, BaseException) and not isinstance(failure, OSError):
            raise failure
    return [connection for connection in found if isinstance(connection, RawConnection)]


async def dribble(connection: RawConnection, data: bytes, every_s: float = 0.5) -> None:
    """Send one byte at a time until the node closes the connection."""
    for number in range(len(data)):
        if not await connection.send(data[number : number + 1]):
            return
        await asyncio.sleep(every_s)


async def for_seconds(seconds: float, workers: int, once: Callable[[int], Awaitable[object]]) -> int:
    """Repeat `once` in concurrent workers, and return the number of attempts, including failed ones."""
    loop = asyncio.get_running_loop()
    until = loop.time() + seconds
    done = 0

    async def work(number: int) -> None:
        nonlocal done
        while loop.time() < until:
            with contextlib.suppress(OSError):  # Includes resets, timeouts and TLS errors.
                await once(number)
            done += 1

    async with asyncio.TaskGroup() as group:
        for number in range(workers):
            group.create_task(work(number))
    return done
