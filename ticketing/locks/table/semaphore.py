"""The holders of one semaphore, or the readers of one key. A `Semaphore` exists only while it has any."""

from __future__ import annotations

from heapq import heappop, heappush

from ticketing.locks.counts import add_count
from ticketing.locks.table.record import GroupRecord
from ticketing.protocol.fields import SHARED


class PermitLimits:
    """The limits that a name's holders asked for."""

    def __init__(self) -> None:
        self.counts: dict[int, int] = {}
        """The number of holders with each limit."""
        self.holders = 0
        self.smallest = SHARED

    def add(self, limit: int, change: int) -> None:
        """Add a holder with `change` 1, or remove one with -1."""
        add_count(self.counts, limit, change)
        self.holders += change
        if limit < self.smallest:
            self.smallest = limit
        elif self.smallest not in self.counts:
            self.smallest = min(self.counts, default=SHARED)


class Semaphore:
    """Indexes permits by fencing token and owner. Everything here can be rebuilt from the records."""

    def __init__(self) -> None:
        self.limits = PermitLimits()
        self.permits: dict[int, GroupRecord] = {}
        """In fencing-token order."""
        self.by_owner: dict[int, GroupRecord] = {}
        self._further: dict[int, dict[int, GroupRecord]] = {}  # the other permits of reused owners
        self._gaps: list[int] | None = None  # a heap of freed slots; None until it is first needed

    @property
    def limit(self) -> int:
        """The most holders allowed now, which is the smallest limit among them. It is SHARED for readers."""
        return self.limits.smallest

    def take_slot(self) -> int:
        """Return the lowest free slot. It is the same on every replica, and at most the number of holders."""
        if self._gaps is None:
            used = {permit.slot for permit in self.permits.values()}
            self._gaps = [slot for slot in range(max(used)) if slot not in used]
        return heappop(self._gaps) if self._gaps else len(self.permits)

    def add(self, permit: GroupRecord) -> None:
        """Record a held permit."""
        self.permits[permit.token] = permit
        if self.by_owner.setdefault(permit.owner, permit) is not permit:
            self._further.setdefault(permit.owner, {})[permit.token] = permit

    def remove(self, permit: GroupRecord, *, handed_over: bool) -> None:
        """Forget a permit. Its slot becomes free unless it was handed over."""
        del self.permits[permit.token]
        further = self._further.pop(permit.owner, None)
        if further is None:
            del self.by_owner[permit.owner]
        elif further.pop(permit.token, None) is None:
            self.by_owner[permit.owner] = further.popitem()[1]
        if further:
            self._further[permit.owner] = further
        if self._gaps is not None and not handed_over:
            heappush(self._gaps, permit.slot)
