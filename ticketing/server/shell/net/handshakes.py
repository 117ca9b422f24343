"""Schedules the TLS handshakes of one port.

A handshake step costs 1 to 10 ms, depending on the machine and key, and a leader must keep exchanging heartbeats.
The limit per loop iteration is therefore on CPU time. A port can also limit how many handshakes run at once, which
bounds their memory.
"""

import asyncio
import time
from collections.abc import Callable
from typing import NamedTuple

from ticketing.server.shell.net.connection import Connection

ITERATION_CPU_S = 0.01
"""No further step starts once an iteration has spent this long on handshakes."""


class Slots(NamedTuple):
    """A limit on running handshakes. A port that has one queues only the first step of each."""

    running: int
    stalled_s: float
    """A handshake that has run for this long gives its slot to a waiting one."""
    evict: Callable[[Connection], None]
    congested: Callable[[bool], None]
    """Learns whether so many are waiting that new connections should stay in the kernel's backlog."""


class Handshakes:
    """A FIFO queue of handshake steps. Reading pauses while a step waits, so a connection queues one read at most."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        clock: Callable[[], float] = time.thread_time,
        slots: Slots | None = None,
    ) -> None:
        self._loop = loop
        self._clock = clock
        """CPU time of the loop's thread, in seconds."""
        self._slots = slots
        self._waiting: dict[Connection, bytes] = {}
        self._running: dict[Connection, float] = {}
        """When each holder of a slot stalls, earliest first."""
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None

    def add(self, connection: Connection, data: bytes) -> None:
        """Queue handshake input for a connection."""
        assert connection.transport is not None
        connection.transport.pause_reading()
        self._waiting[connection] = data
        self._changed()

    def drop(self, connection: Connection) -> None:
        """Forget a connection that has closed or completed its handshake."""
        self._waiting.pop(connection, None)
        self._running.pop(connection, None)
        self._changed()

    def _changed(self) -> None:
        if self._slots is not None:
            self._slots.congested(len(self._waiting) >= self._slots.running)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._waiting or self._scheduled:
            return
        if (delay_s := self._slot_delay_s()) > 0:
            self._timer = self._loop.call_later(delay_s, self._changed)
        else:
            self._scheduled = True
            self._loop.call_soon(self._run_steps)

    def _slot_delay_s(self) -> float:
        """Return how long it takes until a slot is free, or its holder has stalled."""
        if self._slots is None or len(self._running) < self._slots.running:
            return 0
        return next(iter(self._running.values())) - self._loop.time()

    def _run_steps(self) -> None:
        until_s = self._clock() + ITERATION_CPU_S
        try:
            while self._waiting and self._slot_delay_s() <= 0:
                connection = next(iter(self._waiting))
                if self._slots is not None:
                    self._take_slot(self._slots, connection)
                connection.resume_handshake(self._waiting.pop(connection))
                if self._clock() >= until_s:
                    break
        finally:
            self._scheduled = False
            self._changed()

    def _take_slot(self, slots: Slots, connection: Connection) -> None:
        if len(self._running) >= slots.running:
            stalled = next(iter(self._running))
            del self._running[stalled]
            slots.evict(stalled)
        self._running[connection] = self._loop.time() + slots.stalled_s
