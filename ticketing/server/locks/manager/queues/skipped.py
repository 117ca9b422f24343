"""Moves the waiters of a silent client to the back of their queues. `granting.lost_clients` decides when."""

from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.queues.key_lists import KeyLists
from ticketing.server.locks.manager.records import SERIAL_BITS, ActiveKey, Waiter
from ticketing.server.locks.manager.session import ManagerSession

SKIPPED_RANK = 1 << (SERIAL_BITS + 80)
"""Added to a rank, this sorts behind any arrival time, even for the greatest age that a client can claim."""


class SkippedWaiters:
    """Only a skipped request's rank changes, so timeouts, cancels and limits treat it like any other."""

    def __init__(self, lists: KeyLists, unblocked: dict[ActiveKey, None]) -> None:
        self.by_session: dict[ManagerSession, dict[Waiter, None]] = {}
        self.count_on: dict[ActiveKey, int] = {}
        """Their number in each queue that has any."""
        self._lists = lists
        self._unblocked = unblocked

    def skip(self, waiter: Waiter) -> None:
        """Move a request behind all that are not skipped, including later arrivals."""
        waiter = waiter.entries[0]
        self.by_session.setdefault(waiter.session, {})[waiter] = None
        self._move(waiter, +1)

    def restore(self, waiter: Waiter) -> None:
        """Return a skipped request to its position."""
        self._unlist(waiter)
        self._move(waiter, -1)

    def forget(self, waiter: Waiter) -> None:
        """Prepare for the removal of a skipped request. It stays where it is, since finding its position is costly."""
        self._unlist(waiter)
        for entry in waiter.entries:
            assert entry.state is not None
            add_count(self.count_on, entry.state, -1)
            self._unblocked[entry.state] = None

    def _unlist(self, waiter: Waiter) -> None:
        del self.by_session[waiter.session][waiter]
        if not self.by_session[waiter.session]:
            del self.by_session[waiter.session]

    def includes(self, waiter: Waiter) -> bool:
        """Return whether a queued waiter is skipped. If so, everybody behind it is too."""
        return waiter.entries[0] in self.by_session.get(waiter.session, ())

    def _move(self, waiter: Waiter, direction: int) -> None:
        rank = waiter.ensure_rank() + direction * SKIPPED_RANK
        for entry in waiter.entries:
            state = entry.state
            assert state is not None
            self._lists.unlink(state, entry)
            entry.rank = rank
            self._lists.link(state, entry)
            add_count(self.count_on, state, direction)
            self._unblocked[state] = None
