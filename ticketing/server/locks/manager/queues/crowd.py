"""Measures one key whose waiters give up, and tells which newcomers its queue cannot reach in time."""

from typing import Final

from ticketing.common.units import MS, SECOND
from ticketing.server.locks.manager.records import ActiveKey

PERIOD_NS: Final = 250 * MS
"""Keys and the rush as a whole are judged this often."""
QUEUE_MIN: Final = 2
"""A shorter queue takes anyone, so that refusals never leave the key idle."""
LAG_NS: Final = 3 * SECOND
"""Clients can lag for this long at the start of a rush, until the refusals relieve them."""


class Crowd:
    """A key is *oversubscribed* when callers keep coming and most of them give up.

    Only waiters who really gave up count as evidence. A forecast from the queue's length would refuse the readers
    behind one slow writer, who are all served a moment later.
    """

    def __init__(self, now_ns: int) -> None:
        self.lost_ns = now_ns
        """When a caller last gave up or was refused."""
        self._since_ns = now_ns
        # The sums of the current period.
        self.grants = self._arrivals = self._losses = 0
        self._asked_ms = self._waited_ms = 0

        self._grants_per_ms = 0.0
        self._losing_wait_ms = self._losing_wait_set_ns = 0
        """The mean wait that the losers asked for, and when it was measured."""
        self._patience_ms = 0
        """How long they stayed. That is less if a timer of their own made them cancel."""
        self._oversubscribed_until_ns = 0

    def gave_up(self, asked_ms: int, waited_ms: int, now_ns: int) -> None:
        """Count a waiter that timed out or cancelled."""
        self._advance(now_ns)
        self.lost_ns = now_ns
        self._losses += 1
        self._asked_ms += asked_ms
        self._waited_ms += waited_ms

    def arrived(self, now_ns: int) -> None:
        """Count a newcomer."""
        self._advance(now_ns)
        self._arrivals += 1

    def refused(self, now_ns: int) -> None:
        """Keep the evidence valid. While refusals keep the queue short, nobody gives up to renew it."""
        self.lost_ns, self._oversubscribed_until_ns = now_ns, now_ns + SECOND

    def is_hopeless(self, state: ActiveKey, waiting: int, wait_ms: int, now_ns: int) -> bool:
        """Return whether the queue is too long for a newcomer with this wait, who has `waiting` ahead of it."""
        # Without a hand-over, nothing shows how fast the queue will move once the holder leaves.
        if now_ns >= self._oversubscribed_until_ns or not self._grants_per_ms or waiting < QUEUE_MIN:
            return False
        # A more patient caller outlasts the losers ahead of it. Waits that come from deadlines differ a little.
        if wait_ms > self._losing_wait_ms * 5 // 4:
            return False
        assert state.first is not None
        patience_ms = min(wait_ms, self._patience_ms)
        # Callers who are just leaving return their grants at once, which makes the key look faster than it is.
        if now_ns - state.first.read_ns > patience_ms * MS * 3 // 4:
            return True
        # Half of the wait leaves a margin, so that the admitted callers are served even if the key slows down.
        return waiting > self._grants_per_ms * patience_ms / 2

    def _advance(self, now_ns: int) -> None:
        elapsed_ns = now_ns - self._since_ns
        if elapsed_ns < PERIOD_NS:
            return
        rate = self.grants * MS / elapsed_ns
        self._grants_per_ms = (self._grants_per_ms + rate) / 2 if self._grants_per_ms else rate
        # The losers of a single burst far outnumber the calls that arrive beside them.
        if self._losses > self.grants and self._arrivals > max(2 * self.grants, self._losses // 2):
            asked_ms = self._asked_ms // self._losses
            # A lagging client asks only for the rest of each wait, so a shorter mean counts only if it lasts.
            if asked_ms >= self._losing_wait_ms or now_ns - self._losing_wait_set_ns > LAG_NS:
                self._losing_wait_ms, self._losing_wait_set_ns = asked_ms, now_ns
            self._patience_ms = self._waited_ms // self._losses
            self._oversubscribed_until_ns = self._since_ns + PERIOD_NS + SECOND
        self._since_ns = now_ns
        self.grants = self._arrivals = self._losses = self._asked_ms = self._waited_ms = 0
