"""Limits the CPU time that one port spends on TLS handshakes per loop iteration.

A handshake step costs 1 to 10 ms, depending on the machine and key, and a leader must keep exchanging heartbeats.
The limit is therefore on time rather than on the number of handshakes.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from ticketing.server.net.connection import Connection

ITERATION_CPU_S = 0.01
"""No further step starts once an iteration has spent this long on handshakes."""


class Handshakes:
    """A FIFO queue of handshake steps. Reading pauses while a step waits, so a connection queues one read at most."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, clock: Callable[[], float] = time.thread_time
    ) -> None:
        self._loop = loop
        self._clock = clock
        """CPU time of the loop's thread, in seconds."""
        self._waiting: dict[Connection, bytes] = {}
        self._scheduled = False

    def add(self, connection: Connection, data: bytes) -> None:
        """Queue handshake input for a connection."""
        assert connection.transport is not None
        connection.transport.pause_reading()
        self._waiting[connection] = data
        self._schedule()

    def drop(self, connection: Connection) -> None:
        """Forget a closed connection."""
        self._waiting.pop(connection, None)

    def _schedule(self) -> None:
        if self._waiting and not self._scheduled:
            self._scheduled = True
            self._loop.call_soon(self._run_steps)

    def _run_steps(self) -> None:
        self._scheduled = False
        until_s = self._clock() + ITERATION_CPU_S
        while self._waiting:
            connection = next(iter(self._waiting))
            connection.resume_handshake(self._waiting.pop(connection))
            if self._clock() >= until_s:
                break
        self._schedule()
