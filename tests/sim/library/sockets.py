"""Sockets on the virtual network, and the two ways to wait for them."""

import errno
import itertools
import math
import os
import selectors
import socket

from tests.sim.library.private_names import keys_of
from tests.sim.library.threads import Thread, current_thread, system_call
lazy from tests.sim.library.wire import Wire
lazy from tests.sim.network import End

FIRST_DESCRIPTOR = 3


class Socket:
    """A non-blocking stream. It has no address family, so asyncio neither resolves names nor sets options."""

    family = socket.AF_UNSPEC
    type = socket.SOCK_STREAM
    proto = 0

    def __init__(self, *_kind: int) -> None:
        host = self._host = current_thread().host
        self._descriptor = next(
            each for each in itertools.count(FIRST_DESCRIPTOR) if each not in host.sockets
        )
        host.sockets[self._descriptor] = self
        self.end: End | None = None
        self.established = False
        self.twin: Socket | None = None
        """The other socket of a pair."""
        self.waiters: list[Thread] = []
        self._wire: Wire | None = None
        self._input = bytearray()
        self._eof = False
        self._error = 0

    @property
    def events(self) -> int:
        """What a selector reports for this socket."""
        readable = self._input or self._eof or self._error
        writable = self.established or self._error
        return (selectors.EVENT_READ if readable else 0) | (selectors.EVENT_WRITE if writable else 0)

    # --- calls from the kernel

    def on_connected(self) -> None:
        self.established = True
        self._wake_waiters()

    def on_data(self, data: bytes) -> None:
        self._input += data
        if self._wire is not None:
            self._wire.arrived()
        self._wake_waiters()

    def on_closed(self, error: int) -> None:
        """`error` is 0 for an orderly end."""
        self._eof = True
        self._error = error
        self._wake_waiters()

    def _wake_waiters(self) -> None:
        for thread in self.waiters:
            thread.wake()

    # --- the methods of `socket.socket`

    def connect_ex(self, address: tuple[str, int]) -> int:
        self._peer = address
        self.end = self._host.dial(f"{address[0]}:{address[1]}")
        self.end.io = self
        self._wire = self._host.new_wire(f"socket {self._descriptor} {self.end.address}")
        return errno.EINPROGRESS

    def connect(self, address: tuple[str, int]) -> None:
        raise BlockingIOError(self.connect_ex(address), "Operation now in progress")

    def send(self, data: bytes) -> int:
        system_call()
        if self.twin is not None:
            self.twin.on_data(data)
        elif self._descriptor < 0 or self._error:
            self._wire.failed_to_send(bytes(data))
            raise BrokenPipeError(errno.EPIPE, "Broken pipe")
        else:
            self._host.network.send(self.end, bytes(data))
            self._wire.sent(bytes(data))
        return len(data)

    def recv(self, size: int) -> bytes:
        data = bytes(self._input[:size])
        del self._input[:size]
        if not data and self._error:
            raise OSError(self._error, os.strerror(self._error))
        if not data and not self._eof:
            raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")
        taken_ns = self._host.world.now
        system_call()
        if data and self._wire is not None:
            self._wire.read(data, self._host.world.now - taken_ns)
        return data

    def recv_into(self, buffer: memoryview) -> int:
        data = self.recv(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def shutdown(self, how: int) -> None:
        self._host.network.send(self.end, None)
        if how == socket.SHUT_RDWR:
            self._wire.closed()
            self.on_closed(self._error)

    def close(self) -> None:
        self._host.sockets.pop(self._descriptor, None)
        self._descriptor = -1
        if self.end is not None:
            self._host.network.hang_up(self.end)
            self._wire.closed()

    def fileno(self) -> int:
        return self._descriptor

    def getsockname(self) -> tuple[str, int]:
        return self._host.name, self._descriptor

    def getpeername(self) -> tuple[str, int]:
        if not self.established:
            raise OSError(errno.ENOTCONN, "Transport endpoint is not connected")
        return self._peer

    def getsockopt(self, _level: int, option: int) -> int:
        assert option == socket.SO_ERROR
        return self._error

    def setsockopt(self, *_option: int) -> None:
        """Ignore the option. The virtual network never delays small writes."""

    def setblocking(self, blocking: bool) -> None:
        assert not blocking


def socket_pair() -> tuple[Socket, Socket]:
    """Return the reader and the writer with which threads wake a loop."""
    reader, writer = Socket(), Socket()
    writer.twin = reader
    return reader, writer


def _wait_for_input(sockets: list[Socket], timeout_s: float | None) -> None:
    thread = current_thread()
    for each in sockets:
        each.waiters.append(thread)
    thread.wait(timeout_s)
    for each in sockets:
        each.waiters.remove(thread)


class Selector(selectors.SelectSelector):
    """Stands in for epoll. It always gives way, and reports sockets in random order."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        thread = current_thread()
        sockets = thread.host.sockets
        if timeout == 0 or self._ready(sockets):
            thread.wait(0)
        else:
            watched = [sockets[key.fd] for key in keys_of(self) if key.fd in sockets]
            _wait_for_input(
                watched, timeout and math.ceil(timeout * 1000) / 1000
            )  # epoll counts milliseconds
        ready = self._ready(sockets)
        thread.host.world.rng.shuffle(ready)
        return ready

    def _ready(self, sockets: dict[int, Socket]) -> list[tuple[selectors.SelectorKey, int]]:
        return [
            (key, events)
            for key in keys_of(self)
            if key.fd in sockets and (events := sockets[key.fd].events & key.events)
        ]


class Poll:
    """Stands in for `select.poll`, with which a blocking call waits for input on its direct connection."""

    def register(self, sock: Socket, _events: int) -> None:
        self._socket = sock

    def poll(self, timeout_ms: int) -> bool:
        if timeout_ms and not self._socket.events & selectors.EVENT_READ:
            _wait_for_input([self._socket], timeout_ms / 1000)
        return bool(self._socket.events & selectors.EVENT_READ)
