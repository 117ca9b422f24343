"""Limits how many client sockets the node reads per loop iteration.

An event loop handles every ready socket before it runs anything else, and a closed socket costs several system calls.
The loop therefore watches only the first few connections itself. The others share an epoll set, which the loop sees
as one descriptor. epoll rotates through its ready sockets when more are ready than a call asks for (epoll_wait(2)),
so none starves. Writes still use the transport.

Without this, 10,000 sessions that close at once stall the loop for half of the shortest election timeout.
"""

import asyncio
import select
import socket
from collections.abc import Callable
from typing import Final

AVAILABLE: Final = hasattr(select, "epoll")
"""Without epoll, the loop watches all connections."""
READS_PER_ITERATION: Final = 128


class Poller:
    """Calls back for a bounded number of readable sockets per loop iteration."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._epoll = select.epoll()
        self._descriptors: dict[socket.socket, int] = {}
        self._watched: dict[int, tuple[socket.socket, Callable[[], None]]] = {}
        self.behind = False
        """The last poll was full, so a socket may have closed without its callback having run."""
        loop.add_reader(self._epoll.fileno(), self._poll)

    def watch(self, sock: socket.socket, readable: Callable[[], None]) -> None:
        """Start or keep watching a socket. Raises OSError if the kernel has no room for it."""
        descriptor = sock.fileno()
        if sock not in self._descriptors and descriptor >= 0:
            self._epoll.register(descriptor, select.EPOLLIN)
            self._descriptors[sock] = descriptor
            self._watched[descriptor] = (sock, readable)

    def unwatch(self, sock: socket.socket) -> None:
        """Stop watching a socket, if it is watched.

        After a write error uvloop closes the socket before it reports the loss, so another socket may have its number.
        """
        descriptor = self._descriptors.pop(sock, -1)
        if descriptor in self._watched and self._watched[descriptor][0] is sock:
            del self._watched[descriptor]
            if sock.fileno() >= 0:
                self._epoll.unregister(descriptor)

    def close(self) -> None:
        """Stop watching all sockets."""
        self._loop.remove_reader(self._epoll.fileno())
        self._watched.clear()
        self._epoll.close()

    def _poll(self) -> None:
        events = self._epoll.poll(0, READS_PER_ITERATION)
        self.behind = len(events) == READS_PER_ITERATION
        for descriptor, _ in events:
            if descriptor in self._watched:
                self._watched[descriptor][1]()


def peer_closed(sock: socket.socket) -> bool:
    """Return whether the peer has closed or reset the connection, even if unread input precedes that."""
    if sock.fileno() < 0:
        return True
    probe = select.poll()
    probe.register(sock, select.POLLRDHUP)
    return bool(probe.poll(0))
