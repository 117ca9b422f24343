"""Resolves peer host names without letting a slow resolver keep peers apart.

A resolver whose first server is down responds after 5 s, which exceeds the dial timeout. A lookup therefore
outlives the dial that started it and serves the next one. Each lookup has its own daemon thread, so it blocks
neither other names nor shutdown.
"""

import asyncio
import contextlib
import socket
import threading
from typing import Any

Addresses = list[tuple[Any, ...]]
"""The result of `socket.getaddrinfo`."""


class Resolver:
    """Runs at most one lookup per name at a time."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._lookups: dict[tuple[str, int], asyncio.Future[Addresses | str]] = {}
        """Pending and recent lookups. Each yields addresses or an error message."""

    async def find(self, host: str, port: int, within_s: float) -> Addresses:
        """Return the host's addresses. Raise `OSError` if the lookup fails or is still pending after `within_s`."""
        try:
            # An IP address needs no lookup.
            return list(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST))
        except socket.gaierror:
            pass
        name = host, port
        lookup = self._lookups.get(name)
        if lookup is None:
            lookup = self._lookups[name] = self._loop.create_future()
            threading.Thread(target=self._look_up, args=(name, lookup), name="names", daemon=True).start()
        await asyncio.wait((lookup,), timeout=within_s)
        if not lookup.done():
            raise TimeoutError("the resolver has not answered yet")
        found = lookup.result()
        if isinstance(found, str):
            self._forget(name, lookup)  # Do not cache failures.
            raise OSError(found)
        return found

    def _look_up(self, name: tuple[str, int], lookup: asyncio.Future[Addresses | str]) -> None:
        began_s = self._loop.time()
        found: Addresses | str
        try:
            found = list(socket.getaddrinfo(*name, type=socket.SOCK_STREAM))
        except Exception as error:  # Report any failure to the dial.
            found = getattr(error, "strerror", None) or str(error)
        with contextlib.suppress(RuntimeError):  # The loop has closed.
            self._loop.call_soon_threadsafe(self._completed, name, lookup, found, began_s)

    def _completed(
        self,
        name: tuple[str, int],
        lookup: asyncio.Future[Addresses | str],
        found: Addresses | str,
        began_s: float,
    ) -> None:
        lookup.set_result(found)
        # Cache a result for as long as it took. A slow result reaches the next dial, and a fast one is looked
        # up again in case the host has moved.
        self._loop.call_later(self._loop.time() - began_s, self._forget, name, lookup)

    def _forget(self, name: tuple[str, int], lookup: asyncio.Future[Addresses | str]) -> None:
        if self._lookups.get(name) is lookup:
            del self._lookups[name]
