"""Decide which new calls fail at once as `busy`, so that the others are still served.

Every open call costs CPU time and garbage collection on the loop that the holders need too. Three signs show that there
are too many: acquires wait long for the session's window, grants come late during a rush, or timeouts come in crowds.
Invariants:

1. All signs take time to build up, so no call of a single burst is refused.
2. Enough calls are admitted to keep the window and each key's queue full.
3. A caller whose wait will outlast the crowd is always admitted.
4. Refusals stop within two periods after the load has fallen.
"""

from __future__ import annotations

from collections.abc import Sized
from dataclasses import dataclass

from ticketing.client.net.requests import Acquire
from ticketing.units import MS, NEVER_NS

PERIOD_NS = 250 * MS
BACKLOG_MIN_NS = 100 * MS
"""A new call accepts a backlog of a quarter of its wait, but at least this."""
BACKLOG_TRY_NS = 500 * MS
"""The backlog that a try-acquire accepts."""
LATE_NS = 3 * MS
"""Compared with the promptest timeout, which leaves out the network's round trip."""
LATE_WEIGHT = 8
CROWD = 512
"""The timeouts of a crowded period. This many slow every hand-over, even if each of them is prompt."""
WAIT_MIN_NS = 100 * MS
"""Shorter waits form too short a queue to ration."""
PACE_NS = 20 * MS
"""A rationed key admits one caller this often, and two for each grant."""
BURST = 32


def accepted_backlog_ns(wait_ns: int) -> int:
    """Return how long a call with this wait may stay in a backlog. Beyond that, it is refused as `busy`."""
    return max(wait_ns // 4, BACKLOG_MIN_NS) if wait_ns else BACKLOG_TRY_NS


@dataclass(slots=True)
class _Ration:
    wait_ns: int = 0
    """The wait of the latest caller that timed out or waited long."""
    until_ns: int = 0
    next_ns: int = 0
    """When the next caller may queue. Each `PACE_NS` that this lies in the past admits one more."""


class Overload:
    """The load of one event loop. Any thread may call `refuses`; a race can only misjudge one call."""

    def __init__(self, backlog: Sized) -> None:
        self.active = False
        """If False, callers can skip `refuses`, `admitted` and `granted`."""
        self.last_refused: object = None
        """For `LockCall`: the caller of the latest refusal."""
        self._backlog = backlog
        self._delay_ns = self._delay_until_ns = 0
        self._rations: dict[bytes, _Ration] = {}
        self._period_end_ns = 0
        self._promptest_ns = NEVER_NS
        self._timeouts = 0
        self._was_crowded = False

    def refuses(self, key: bytes, wait_ns: int, now: int) -> bool:
        """Return whether a new call must fail. A refusal prolongs its own cause, because the rush is still on."""
        if self._backlog and now < self._delay_until_ns and self._delay_ns > accepted_backlog_ns(wait_ns):
            self._delay_until_ns = now + 2 * PERIOD_NS
            return True
        ration = self._ration_for(key, wait_ns, now)
        if ration is None or now >= ration.next_ns:
            return False
        ration.until_ns = now + 2 * PERIOD_NS
        return True

    def admitted(self, request: Acquire) -> None:
        """Count a new call that was not refused."""
        now = request.started_ns
        if now >= self._period_end_ns:
            self._next_period(now)
        if ration := self._ration_for(request.key, request.wait_ns, now):
            ration.next_ns = max(ration.next_ns, now - BURST * PACE_NS) + PACE_NS

    def granted(self, key: bytes) -> None:
        """Count a grant."""
        if ration := self._rations.get(key):
            ration.next_ns -= 2 * PACE_NS

    def waited_in_a_rush(self, request: Acquire) -> None:
        """Ration a key whose grant took half of the wait, before its queue turns into a crowd of timeouts.

        A ration refuses callers only if they arrive over twice as fast as the key is granted. At that rate, a new
        caller would wait over twice as long as this one did, and so would time out.
        """
        if 2 * request.waited_ms * MS >= request.wait_ns >= WAIT_MIN_NS:
            self._ration(request, request.read_ns)

    def held_back(self, oldest: Acquire, now: int) -> None:
        """Record the first acquire for which the window had no room when it opened."""
        delay_ns = now - oldest.started_ns
        if delay_ns > self._delay_ns or now >= self._delay_until_ns:
            self._delay_ns, self._delay_until_ns, self.active = delay_ns, now + 2 * PERIOD_NS, True

    def timed_out(self, request: Acquire, now: int) -> None:
        """Record that a caller has received the leader's timeout. Ration its key after two crowded periods."""
        delay_ns = now - request.wait_end_ns
        if request.wait_ns < WAIT_MIN_NS or not request.wait_end_ns or delay_ns < 0:
            return
        if now >= self._period_end_ns:
            self._next_period(now)
        if delay_ns < self._promptest_ns:
            self._promptest_ns = delay_ns
        self._timeouts += LATE_WEIGHT if delay_ns > self._promptest_ns + LATE_NS else 1
        if self._was_crowded and self._timeouts >= CROWD:
            self._ration(request, now)

    def _ration(self, request: Acquire, now: int) -> None:
        ration = self._rations.setdefault(request.key, _Ration())
        ration.wait_ns, ration.until_ns, self.active = request.wait_ns, now + 2 * PERIOD_NS, True

    def _ration_for(self, key: bytes, wait_ns: int, now: int) -> _Ration | None:
        ration = self._rations.get(key)
        applies = ration and now < ration.until_ns and WAIT_MIN_NS <= wait_ns <= ration.wait_ns * 5 // 4
        return ration if applies else None

    def _next_period(self, now: int) -> None:
        continuous = now < self._period_end_ns + PERIOD_NS
        self._was_crowded = continuous and self._timeouts >= CROWD
        if not continuous:
            self._promptest_ns = NEVER_NS
        self._period_end_ns, self._timeouts = now + PERIOD_NS, 0
        self._rations = {key: ration for key, ration in self._rations.items() if now < ration.until_ns}
        self.active, self.last_refused = bool(self._rations) or now < self._delay_until_ns, None
