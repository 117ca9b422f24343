"""Tells when an acquire has waited so long to be read that refusing it is better than queueing it."""

from __future__ import annotations

from typing import Final

from ticketing.locks.manager.keystate import Waiter
from ticketing.units import MS

CROWDED: Final = 128
"""An iteration with this many acquires suggests that more are waiting in the sockets."""
CALM_NS: Final = 50 * MS
"""The leader has caught up when no iteration has been crowded for this long."""
DELAY_MIN_NS: Final = 100 * MS


class Overload:
    """A request may spend a quarter of its wait unread, but at least `DELAY_MIN_NS`.

    The client's clock in the frame tells the delay. That clock can stop, so the delay counts only as far as this
    leader has been behind with its input.
    """

    def __init__(self) -> None:
        self.acquires = 0
        """Those of the current iteration. The manager counts them."""
        self.behind_since_ns = 0
        """0 while the leader keeps up."""
        self._crowded_ns = 0

    def begin_iteration(self, now_ns: int) -> None:
        """Judge the previous iteration."""
        if self.acquires >= CROWDED:
            self.behind_since_ns, self._crowded_ns = self.behind_since_ns or now_ns, now_ns
        elif self.behind_since_ns and now_ns - self._crowded_ns > CALM_NS:
            self.behind_since_ns = 0
        self.acquires = 0

    def is_late(self, waiter: Waiter, sent_us: int) -> bool:
        """While behind: return whether to refuse a new request that was written at `sent_us` on its client's clock."""
        read_ns = waiter.read_ns
        delay_ns = min(waiter.session.age_ns(sent_us, sent_us, read_ns), read_ns - self.behind_since_ns)
        return delay_ns > max((waiter.due_ns - read_ns) // 4, DELAY_MIN_NS)
