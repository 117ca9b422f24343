"""What peers' host names stand for, without a slow resolver keeping peers apart.

A resolver whose first server is dead answers after 5 s, which is longer than a dial may take. So a look-up belongs to
no dial: it goes on when whoever asked has given up, and its answer serves the next one. It runs in a thread of its own,
for which neither other names nor the end of the loop wait.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import threading
from typing import Any

Found = list[tuple[Any, ...]]
"""As `socket.getaddrinfo` tells it."""


class Names:
    """Look-ups, at most one at a time of each name."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._answers: dict[tuple[str, int], asyncio.Future[Found | str]] = {}
        """Under way, or answered a moment ago: what was found, or why nothing was."""

    async def find(self, host: str, port: int, within_s: float) -> Found:
        """Where to connect to; `OSError` where that is not known, or not yet."""
        try:
            # An address needs no resolver.
            return list(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST))
        except socket.gaierror:
            pass
        name = host, port
        answer = self._answers.get(name)
        if answer is None:
            answer = self._answers[name] = self._loop.create_future()
            threading.Thread(target=self._look_up, args=(name, answer), name="names", daemon=True).start()
        await asyncio.wait((answer,), timeout=within_s)
        if not answer.done():
            raise TimeoutError("the resolver has not answered yet")
        found = answer.result()
        if isinstance(found, str):
            self._forget(name, answer)  # told once, then asked anew
            raise OSError(found)
        return found

    def _look_up(self, name: tuple[str, int], answer: asyncio.Future[Found | str]) -> None:
        began_s = self._loop.time()
        found: Found | str
        try:
            found = list(socket.getaddrinfo(*name, type=socket.SOCK_STREAM))
        except Exception as error:  # whatever is wrong with a name: its dial hears of it
            found = getattr(error, "strerror", None) or str(error)
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._answered, name, answer, found, began_s)

    def _answered(
        self, name: tuple[str, int], answer: asyncio.Future[Found | str], found: Found | str, began_s: float
    ) -> None:
        answer.set_result(found)
        # Good for as long as it took: a slow one reaches the next dial, and after a quick one a name may have moved.
        self._loop.call_later(self._loop.time() - began_s, self._forget, name, answer)

    def _forget(self, name: tuple[str, int], answer: asyncio.Future[Found | str]) -> None:
        if self._answers.get(name) is answer:
            del self._answers[name]
