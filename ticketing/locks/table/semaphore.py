"""The held permits of one semaphore. A semaphore exists only while it has any."""

from __future__ import annotations

from heapq import heappop, heappush

from ticketing.locks.table.record import GroupRecord


class Semaphore:
    """Indexes permits by fencing token and owner. Everything here can be rebuilt from the records."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.permits: dict[int, GroupRecord] = {}
        self.by_owner: dict[int, GroupRecord] = {}
        self._further: dict[int, dict[int, GroupRecord]] = {}  # the other permits of reused owners
        self._gaps: list[int] | None = None  # a heap of freed slots; None until it is first needed

    def take_slot(self) -> int:
        """Return the lowest free slot, which is the same on every replica."""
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
