"""Resolve a host name again for every connection attempt.

Lookups run on a daemon thread. The loop's executor would delay interpreter exit while a name server is down.
"""

from __future__ import annotations

import _socket
import asyncio
import socket
from functools import partial
from typing import Any

from ticketing.client.futures import complete
from ticketing.client.threads import start_thread

SocketAddress = tuple[int, Any]
"""An address family and the argument for `connect`."""


def _look_up(host: str, port: int, flags: int) -> list[SocketAddress]:
    # gevent and eventlet replace `socket.getaddrinfo` with versions that need their own thread's scheduler.
    found = _socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM, 0, flags | socket.AI_NUMERICSERV)
    return [(family, address) for family, _, _, _, address in found]


class Resolver:
    """Resolves one name, with at most one lookup in progress."""

    __slots__ = ("_host", "_pending", "_port")

    def __init__(self, host: str, port: int) -> None:
        self._host = host
        self._port = port
        self._pending: asyncio.Future[list[SocketAddress] | OSError] | None = None

    async def addresses(self) -> list[SocketAddress]:
        """Return all addresses in the system's order, or raise OSError."""
        try:
            return _look_up(self._host, self._port, socket.AI_NUMERICHOST)
        except socket.gaierror:
            pass
        except UnicodeError as error:  # an empty or overlong label
            raise OSError(f"{self._host!r} is not a valid host name: {error}") from error
        if self._pending is None or self._pending.done():
            future = asyncio.get_running_loop().create_future()
            start_thread(partial(self._resolve, future), "ticketing-resolve")
            self._pending = future
        # If this attempt times out, the next one reuses the lookup.
        found = await asyncio.shield(self._pending)
        if isinstance(found, OSError):
            raise found
        return found

    def _resolve(self, future: asyncio.Future[list[SocketAddress] | OSError]) -> None:
        try:
            complete(future, _look_up(self._host, self._port, 0))
        except OSError as error:
            complete(future, error)
