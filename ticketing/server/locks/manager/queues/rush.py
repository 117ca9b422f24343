"""Decides who may queue in a rush. Only the leader sees every caller and every hand-over.

A caller that waits in vain costs its process memory and CPU time, which the holders need too. Invariants:

1. Only a newcomer with a limited wait is refused, and only from the queue of an oversubscribed key.
2. Nobody is refused until a heavy load has lasted for seconds and is losing waiters.
3. Refusals end with the rush, and also when they feed it because the callers ask again at once.
"""

from collections.abc import Sequence
from typing import Final

from ticketing.common.units import MS, SECOND
from ticketing.server.locks.manager.queues.crowd import PERIOD_NS, QUEUE_MIN, Crowd
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import ActiveKey, Waiter

HEAVY: Final = 1_000
"""A rush begins with this many waiters, and as many arrivals and losses a second. Fewer timeouts slow no sale."""
LASTING_S: Final = 2
"""Arrivals must have been heavy for this long, which a single burst is not."""
RECHECK_NS: Final = 5 * SECOND
"""This often, the leader admits everyone until `HEAVY` callers wait again."""
CROWDS_MAX: Final = 4_096
"""Bounds the work of one period. Further keys refuse nobody."""

_PERIODS_PER_S: Final = SECOND // PERIOD_NS
_HEAVY_PERIOD: Final = HEAVY // _PERIODS_PER_S
_PERIODS_KEPT: Final = (LASTING_S + 1) * _PERIODS_PER_S  # The extra second allows for clients that stall.


class Rush:
    """The load on all queues of one leader term."""

    def __init__(self, waiters: WaitQueues, *, enabled: bool) -> None:
        self._waiters = waiters
        self.crowds: dict[bytes, Crowd] = {}
        """The keys that have lately lost or refused a caller."""
        self._enabled = enabled
        self._period = 0
        self._arrivals = [0] * _PERIODS_KEPT
        """The newcomers who found a queue in each period. The current period is last."""
        self._losses = [0] * _PERIODS_KEPT
        """Likewise, those who gave up or were refused."""
        self._proven_ns = 0
        """When `HEAVY` callers last waited at once."""
        self._onset_arrivals = 0
        """The arrivals in the second before refusals began, or 0 outside a rush."""

    def gave_up(self, waiter: Waiter, now_ns: int) -> None:
        """Count a waiter that times out or cancels. It must still be queued."""
        if not self._enabled or not waiter.has_limited_wait or self._waiters.skipped.includes(waiter):
            return
        self._advance(now_ns)
        self._losses[-1] += 1
        for each in waiter.entries:
            state = each.state
            assert state is not None
            crowd = self.crowds.get(state.key)
            if crowd is None and state.waiting >= QUEUE_MIN and len(self.crowds) < CROWDS_MAX:
                crowd = self.crowds[state.key] = Crowd(now_ns)
            if crowd is not None:
                crowd.gave_up(waiter.wait_ms, (now_ns - waiter.read_ns) // MS, now_ns)

    def granted(self, waiter: Waiter) -> None:
        """Count a hand-over on each key of a waiter. It must still be queued."""
        for each in waiter.entries:
            if each.state is not None and each.state.key in self.crowds:
                self.crowds[each.state.key].grants += 1

    def refusing_key(self, waiter: Waiter, states: Sequence[ActiveKey]) -> bytes | None:
        """Count a newcomer who has to queue for `states`, and return the key that refuses it, if any."""
        # A nested request may pass the queue, and refusing it would waste the grants that it holds.
        if not waiter.has_limited_wait or waiter.holds:
            return None
        now_ns, found = waiter.read_ns, None
        self._advance(now_ns)
        self._arrivals[-1] += 1
        if self._waiters.count >= HEAVY:
            self._proven_ns = now_ns
        # A few workers who retry look like a crowd while they are refused, but they cannot fill the queues.
        refusing = self._onset_arrivals > 0 and now_ns - self._proven_ns < RECHECK_NS
        for state in states:
            if (crowd := self.crowds.get(state.key)) is not None:
                crowd.arrived(now_ns)
                ahead = state.waiting - self._waiters.skipped.count_on.get(state, 0)
                if refusing and crowd.is_hopeless(state, ahead, waiter.wait_ms, now_ns):
                    crowd.refused(now_ns)
                    found = state.key
        if found is not None:
            self._losses[-1] += 1
            if _last_second(self._arrivals) > 2 * self._onset_arrivals:
                # Retry loops spin on refusals, but not on timeouts. A rush that has really doubled begins again.
                self._onset_arrivals, self._arrivals = 0, [0] * _PERIODS_KEPT
        return found

    def _advance(self, now_ns: int) -> None:
        period = now_ns // PERIOD_NS
        if period > self._period:
            for _ in range(min(period - self._period, _PERIODS_KEPT)):
                self._judge()
                self._arrivals, self._losses = [*self._arrivals[1:], 0], [*self._losses[1:], 0]
            self._period = period
            self.crowds = {key: each for key, each in self.crowds.items() if now_ns - each.lost_ns < SECOND}

    def _judge(self) -> None:
        if self._onset_arrivals:
            if _last_second(self._losses) < HEAVY * 3 // 4:
                self._onset_arrivals = 0
            return
        lasting = sum(count >= _HEAVY_PERIOD for count in self._arrivals) >= LASTING_S * _PERIODS_PER_S
        if lasting and self._losses[-1] >= _HEAVY_PERIOD and self._waiters.count >= HEAVY:
            self._onset_arrivals = _last_second(self._arrivals)


def _last_second(counts: list[int]) -> int:
    return sum(counts[-_PERIODS_PER_S:])
