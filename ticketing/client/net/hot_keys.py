"""Refuse the surplus callers of oversubscribed keys, while their timeouts keep this event loop behind.

Every waiter costs CPU time and garbage collection on the loop that its key's holder needs too. If nine of ten leave
empty-handed, refusing most of them at once lets more be served. Invariants:

1. Nothing is refused unless many timeouts have been late for two periods in a row, so a single burst never is.
2. A key still admits two callers for each grant, so its queue stays full.
3. A caller that waits much longer than those who time out is always admitted, because it will outlast them.
"""

from __future__ import annotations

from dataclasses import dataclass

from ticketing.client.net.requests import Acquire
from ticketing.units import MS, NEVER_NS

PERIOD_NS = 250 * MS
LATE_NS = 5 * MS
"""Compared with the promptest timeout, which leaves out the network's round trip."""
LATE_PER_PERIOD = 64
WAIT_MIN_NS = 100 * MS
"""Shorter waits form too short a queue to thin out."""
PACE_NS = 20 * MS
"""A key admits one caller this often even without grants."""
BURST = 32


@dataclass(slots=True)
class _Key:
    wait_ns: int
    """The wait of the latest caller that timed out."""
    used_ns: int
    next_ns: int = 0
    """When the next caller may queue. Each `PACE_NS` that this lies in the past admits one more."""


class HotKeys:
    """One event loop's rationed keys. A key is forgotten after a period without a refusal or a late timeout."""

    def __init__(self) -> None:
        self.keys: dict[bytes, _Key] = {}
        self._period_end_ns = 0
        self._promptest_ns = NEVER_NS
        self._late = 0
        self._was_behind = False

    def timed_out(self, request: Acquire, now: int) -> None:
        """Record that a caller has received the leader's timeout."""
        delay_ns = now - request.wait_end_ns
        if request.wait_ns < WAIT_MIN_NS or not request.wait_end_ns or delay_ns < 0:
            return
        if now >= self._period_end_ns:
            self._next_period(now)
        if delay_ns < self._promptest_ns:
            self._promptest_ns = delay_ns
        self._late += delay_ns > self._promptest_ns + LATE_NS
        if self._was_behind and self._late >= LATE_PER_PERIOD:
            hot = self.keys.setdefault(request.key, _Key(0, 0))
            hot.wait_ns, hot.used_ns = request.wait_ns, now

    def granted(self, key: bytes) -> None:
        """Admit two more callers."""
        if (hot := self.keys.get(key)) is not None:
            hot.next_ns -= 2 * PACE_NS

    def admit(self, key: bytes, wait_ns: int, now: int) -> bool:
        """Return whether a new call may queue, and count it if so."""
        if now >= self._period_end_ns:
            self._next_period(now)
        hot = self.keys.get(key)
        if hot is None or not WAIT_MIN_NS <= wait_ns <= hot.wait_ns * 5 // 4:
            return True
        if now < hot.next_ns:
            hot.used_ns = now
            return False
        hot.next_ns = max(hot.next_ns, now - BURST * PACE_NS) + PACE_NS
        return True

    def _next_period(self, now: int) -> None:
        continuous = now < self._period_end_ns + PERIOD_NS
        self._was_behind = continuous and self._late >= LATE_PER_PERIOD
        if not continuous:
            self._promptest_ns = NEVER_NS
        began_ns = self._period_end_ns - PERIOD_NS if continuous else now
        self.keys = {key: hot for key, hot in self.keys.items() if hot.used_ns >= began_ns}
        self._period_end_ns, self._late = now + PERIOD_NS, 0
