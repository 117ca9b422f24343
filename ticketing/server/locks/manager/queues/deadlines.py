"""The ends of all waits, in a calendar queue.

Waiters whose deadlines fall into the same 4 ms share one intrusive list, and a heap orders the lists. A waiter leaves
in constant time, with no stale entry of its own. The longest wait bounds the number of lists at about 61,000.

Invariant: no wait ends early. A list is in arrival order, so a wait can end up to 4 ms late.
"""

from heapq import heappop, heappush
from typing import Final

from ticketing.common.units import NEVER_NS
from ticketing.server.locks.manager.records import Waiter

SLOT_BITS: Final = 22


class Deadlines:
    """The queued waiters that have a wait, by its end."""

    def __init__(self) -> None:
        self.next_due_ns = NEVER_NS
        """`overdue` finds nothing before this time. It can lag, because updating it would slow each hand-over."""
        self._slots: list[int] = []
        # An emptied slot keeps its entries while it is in the heap, so that it is never there twice.
        self._first: dict[int, Waiter | None] = {}
        self._last: dict[int, Waiter | None] = {}

    def add(self, waiter: Waiter) -> None:
        """Add a waiter."""
        due_ns = waiter.due_ns
        slot = due_ns >> SLOT_BITS
        ahead: Waiter | None = None
        if slot in self._last:
            ahead = self._last[slot]
        else:
            heappush(self._slots, slot)
        waiter.due_ahead, waiter.due_behind = ahead, None
        self._last[slot] = waiter
        if ahead is None:
            self._first[slot] = waiter
        else:
            ahead.due_behind = waiter
        if due_ns < self.next_due_ns:
            self.next_due_ns = due_ns

    def remove(self, waiter: Waiter) -> None:
        """Remove a waiter, and clear its links."""
        ahead, behind = waiter.due_ahead, waiter.due_behind
        slot = waiter.due_ns >> SLOT_BITS
        if ahead is None:
            self._first[slot] = behind
        else:
            ahead.due_behind = behind
        if behind is None:
            self._last[slot] = ahead
        else:
            behind.due_ahead = ahead
        waiter.due_ahead = waiter.due_behind = None

    def overdue(self, now_ns: int, limit: int) -> list[Waiter]:
        """Return up to `limit` waiters whose wait has run out. The caller must remove them."""
        found: list[Waiter] = []
        if now_ns < self.next_due_ns:
            return found
        self.next_due_ns = NEVER_NS
        visited: list[int] = []
        while self._slots:
            slot = self._slots[0]
            first = waiter = self._first[slot]
            while waiter is not None and waiter.due_ns <= now_ns and len(found) < limit:
                found.append(waiter)
                limit -= waiter.key_count - 1  # A key set counts once for each key.
                waiter = waiter.due_behind
            if waiter is not None or len(found) >= limit:
                self.next_due_ns = slot << SLOT_BITS if waiter is None else waiter.due_ns
                break
            heappop(self._slots)
            if first is None:
                del self._first[slot], self._last[slot]
                limit -= 1  # Thousands of slots may have been emptied by grants.
            else:
                visited.append(slot)
        for slot in visited:  # `remove` still needs their entries.
            heappush(self._slots, slot)
        return found
