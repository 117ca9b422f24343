"""Limit the acquires that the leader has not read yet, so that a release never queues behind thousands of them.

A waiting acquire gets no response until it ends. The session therefore follows every `PROBE_EVERY` acquires with an
inspection, whose response proves that they were read. A slow event loop delays that proof as a slow leader does.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextvars import Context

from ticketing.client.net.inspections import Response
from ticketing.units import MS, NEVER_NS

PROBE_EVERY = 256
PROBES_MAX = 2
RUSH_NS = 500 * MS
"""Probes that follow each other this closely show a rush."""


class Window:
    """One session's flow control. It counts only while `PROBE_EVERY` acquires are open, since fewer delay nobody."""

    def __init__(self, on_open: Callable[[], None]) -> None:
        self.full = False
        self.probed_ns = self.rush_until_ns = -NEVER_NS
        self._on_open = on_open
        self._unprobed = 0
        self._probes = 0

    def count(self) -> bool:
        """Count an acquire, and return whether a probe must follow it."""
        self._unprobed = (self._unprobed + 1) % PROBE_EVERY
        return not self._unprobed

    def probed(self, response: asyncio.Future[Response], now: int) -> None:
        """Record a probe."""
        response.add_done_callback(self._answered, context=Context())
        if now - self.probed_ns < RUSH_NS:
            self.rush_until_ns = now + RUSH_NS
        self.probed_ns = now
        self._probes += 1
        self.full = self._probes >= PROBES_MAX

    def _answered(self, _: object) -> None:
        self._probes -= 1
        if self.full and self._probes < PROBES_MAX:
            self.full = False
            self._on_open()
