"""Each key's queue, as an intrusive linked list that is sorted by rank."""

from bisect import bisect_left
from operator import attrgetter

from ticketing.server.locks.manager.records import ActiveKey, Waiter

INDEX_STRIDE = 16
"""A queue's index has one in this many waiters. With all of them, each removal would shift a long list."""

_rank_of = attrgetter("rank")


class KeyLists:
    """Links and unlinks waiters. A newcomer is appended, and any waiter leaves, in constant time."""

    def __init__(self) -> None:
        self.by_length: list[dict[ActiveKey, None]] = [{} for _ in range(24)]
        """Keys by the bit length of their queue length, for listing the longest queues."""
        self.new_queues: dict[ActiveKey, None] = {}
        """The keys that have gained a first waiter. `KeysWithWaiters` empties this."""
        self.cursor: Waiter | None = None
        """The next waiter of a walk that spans slices. If that waiter leaves, the one behind it takes its place."""
        # A sparse index of each queue that has needed an insertion before its end. It reaches only as far as the
        # insertions did, so a busy key returns to constant-time hand-overs.
        self._sorted: dict[ActiveKey, list[Waiter]] = {}

    def link(self, state: ActiveKey, waiter: Waiter) -> None:
        """Insert a waiter at its rank."""
        ahead, behind = state.last, None
        if ahead is not None and (ahead.rank or ahead.ensure_rank()) > waiter.rank:
            ahead = self._last_below(state, waiter.rank)
            behind = state.first if ahead is None else ahead.behind
        waiter.ahead, waiter.behind = ahead, behind
        if ahead is None:
            state.first = waiter
        else:
            ahead.behind = waiter
        if behind is None:
            state.last = waiter
        else:
            behind.ahead = waiter
        count = state.waiting = state.waiting + 1
        if not count & (count - 1):
            self.by_length[count.bit_length() - 1].pop(state, None)
            self.by_length[count.bit_length()][state] = None
            if count == 1:
                self.new_queues[state] = None

    def _last_below(self, state: ActiveKey, rank: int) -> Waiter | None:
        """Return the last waiter with a lower rank, and index the stretch that was walked to find it.

        Walking from the front instead would be quadratic when a long queue returns after a leader change.
        """
        index = self._sorted.get(state, [])
        position = bisect_left(index, rank, key=_rank_of)
        found = index[position - 1] if position else None
        waiter = state.first if found is None else found.behind
        passed: list[Waiter] = []
        while waiter is not None and waiter.rank < rank:
            passed.append(waiter)
            found, waiter = waiter, waiter.behind
        if len(passed) > INDEX_STRIDE:
            index[position:position] = passed[INDEX_STRIDE::INDEX_STRIDE]
            self._sorted[state] = index
        return found

    def unlink(self, state: ActiveKey, waiter: Waiter) -> None:
        """Remove a waiter, and clear its links."""
        ahead, behind = waiter.ahead, waiter.behind
        if ahead is None:
            state.first = behind
        else:
            ahead.behind = behind
        if behind is None:
            state.last = ahead
        else:
            behind.ahead = ahead
        waiter.ahead = waiter.behind = None
        if waiter is self.cursor:
            self.cursor = behind
        if state in self._sorted and waiter.rank <= self._sorted[state][-1].rank:
            index = self._sorted[state]
            position = bisect_left(index, waiter.rank, key=_rank_of)
            if index[position] is waiter:
                del index[position]
            if not index:
                del self._sorted[state]
        count = state.waiting
        state.waiting = count - 1
        if not count & (count - 1):
            del self.by_length[count.bit_length()][state]
            if count > 1:
                self.by_length[count.bit_length() - 1][state] = None


def queue_from(waiter: Waiter | None) -> list[Waiter]:
    """Return a waiter and all those behind it."""
    queue = []
    while waiter is not None:
        queue.append(waiter)
        waiter = waiter.behind
    return queue
