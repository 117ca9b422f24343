"""TLS handshakes of one port, a few milliseconds of them in each turn of the loop.

A step of one costs 1 to 10 ms of processor time, by machine and key, and a leader must go on hearing its majority: so
what counts is the time that they take, and not how many there are.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

from ticketing.server.net.connection import Connection

TURN_CPU_S = 0.01
"""No step begins in a turn in which those before it have taken so long."""


class Handshakes:
    """Connections whose handshake can go on, in the order in which they said something. Each is read again only after
    its step: there is one entry a connection, of one read.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, clock: Callable[[], float] = time.thread_time
    ) -> None:
        self._loop = loop
        self._clock = clock
        """Processor time of the loop's thread, seconds."""
        self._waiting: dict[Connection, bytes] = {}
        self._due = False

    def add(self, connection: Connection, data: bytes) -> None:
        """`data` has come for a connection's handshake."""
        assert connection.transport is not None
        connection.transport.pause_reading()
        self._waiting[connection] = data
        self._next_turn()

    def drop(self, connection: Connection) -> None:
        """The connection is over."""
        self._waiting.pop(connection, None)

    def _next_turn(self) -> None:
        if self._waiting and not self._due:
            self._due = True
            self._loop.call_soon(self._go_on)

    def _go_on(self) -> None:
        self._due = False
        until_s = self._clock() + TURN_CPU_S
        while self._waiting:
            connection = next(iter(self._waiting))
            connection.shake(self._waiting.pop(connection))
            if self._clock() >= until_s:
                break
        self._next_turn()
