"""Share the inspections that explain timeouts, so that a crowd of them costs the leader no more than a few."""

from __future__ import annotations

import asyncio

from ticketing.client.net.inspections import Response
from ticketing.client.net.session import Session
from ticketing.protocol.frames import AT_ONCE
from ticketing.units import MS

PERIOD_NS = 500 * MS
PER_KEY = 4
"""Further timeouts of a key in one period reuse the last answer."""
PER_PERIOD = 64
"""Further inspections in one period go one at a time, so a lone timeout always gets its own."""


class Explanations:
    """The inspections of the current period."""

    def __init__(self) -> None:
        self._period_end_ns = 0
        self._sent: list[asyncio.Future[Response]] = []
        self._by_key: dict[bytes, list[asyncio.Future[Response]]] = {}

    def ask(self, session: Session, keys: tuple[bytes, ...], now: int) -> list[asyncio.Future[Response]]:
        """Return a new or shared inspection for each key that can have one. Callers must not cancel them."""
        if now >= self._period_end_ns:
            self._period_end_ns, self._sent, self._by_key = now + PERIOD_NS, [], {}
        crowded = len(self._sent) >= PER_PERIOD and not self._sent[-1].done()
        found = []
        for key in keys:
            asked = self._by_key.get(key, [])
            if not crowded and len(asked) < PER_KEY and (not asked or asked[-1].done()):
                self._sent.append(session.inspect(key, AT_ONCE, 0))
                self._by_key[key] = [*asked, self._sent[-1]]
                found.append(self._sent[-1])
            elif len(asked) > 1 and not asked[-1].done():
                found.append(asked[-2])  # Waiting for the newer answer would cost each caller a timer.
            else:
                found += asked[-1:]
        return found
