"""The holders of one semaphore, or the readers of one key. A `Semaphore` exists only while it has any.

A table can have a million semaphores with one holder each. A dict takes over 200 bytes, so most are created on demand.
"""

from itertools import islice

from ticketing.protocol.fields import SHARED
from ticketing.server.locks.counts import add_count
from ticketing.server.locks.table.record import GroupRecord

UNINDEXED_MAX = 8
"""With at most this many holders, a search by owner looks at each."""


class PermitLimits:
    """The limits that a name's holders asked for, and the permits that they use."""

    __slots__ = ("_counts", "smallest", "used")

    def __init__(self) -> None:
        self.used = 0
        """The sum of the holders' weights."""
        self.smallest = SHARED
        self._counts: dict[int, int] | None = None  # the permits with each limit; None while they all agree

    def first_two(self) -> list[int]:
        """Return the holders' common limit, or two that differ. There must be a holder."""
        return [self.smallest] if self._counts is None else list(islice(self._counts, 2))

    def add(self, limit: int, change: int) -> None:
        """Add a holder with its weight as `change`, or remove one with the negative."""
        counts = self._counts
        if counts is None and self.used and limit != self.smallest:
            counts = {self.smallest: self.used}
        self.used += change
        if counts is None:
            self.smallest = limit if self.used else SHARED
            return
        add_count(counts, limit, change)
        self.smallest = min(limit, self.smallest) if self.smallest in counts else min(counts)
        self._counts = counts if len(counts) > 1 else None


class _OwnerIndex:
    """The permits of a large semaphore by owner."""

    def __init__(self) -> None:
        self.first: dict[int, GroupRecord] = {}
        self._further: dict[int, dict[int, GroupRecord]] = {}  # the other permits of reused owners

    def add(self, permit: GroupRecord) -> None:
        if self.first.setdefault(permit.owner, permit) is not permit:
            self._further.setdefault(permit.owner, {})[permit.token] = permit

    def remove(self, permit: GroupRecord) -> None:
        further = self._further.pop(permit.owner, None)
        if further is None:
            del self.first[permit.owner]
        elif further.pop(permit.token, None) is None:
            self.first[permit.owner] = further.popitem()[1]
        if further:
            self._further[permit.owner] = further


class Semaphore:
    """Indexes permits by fencing token and owner. Everything here can be rebuilt from the records."""

    __slots__ = ("_owners", "limits", "permits", "taken")

    def __init__(self) -> None:
        self.limits = PermitLimits()
        self.permits: dict[int, GroupRecord] = {}
        """In fencing-token order."""
        self._owners: _OwnerIndex | None = None
        self.taken = 0
        """The mask of the slots that are held."""

    @property
    def limit(self) -> int:
        """The most permits allowed now, which is the smallest limit among the holders. It is SHARED for readers."""
        return self.limits.smallest

    def of_owner(self, owner: int) -> GroupRecord | None:
        """Return one of an owner's permits, or None."""
        if self._owners is not None:
            return self._owners.first.get(owner)
        for permit in self.permits.values():
            if permit.owner == owner:
                return permit
        return None

    def add(self, permit: GroupRecord) -> None:
        """Record a held permit."""
        self.permits[permit.token] = permit
        self.taken |= permit.mask or 1 << permit.slot
        if self._owners is not None:
            self._owners.add(permit)
        elif len(self.permits) > UNINDEXED_MAX:
            self._owners = owners = _OwnerIndex()
            for each in self.permits.values():
                owners.add(each)

    def remove(self, permit: GroupRecord) -> None:
        """Forget a permit, and free its slots."""
        del self.permits[permit.token]
        self.taken ^= permit.mask or 1 << permit.slot
        if self._owners is not None:
            self._owners.remove(permit)


def lowest_free(taken: int, weight: int) -> int:
    """Return the mask of the `weight` lowest slots that are not `taken`. It is the same on every replica.

    Each of them is below the number of permits that are then in use, and so below every holder's limit.
    """
    lowest = ~taken & (taken + 1)
    if weight == 1:
        return lowest
    adjacent = (lowest << weight) - lowest
    if not adjacent & taken:
        return adjacent
    # Bisect for the fewest slots that include enough free ones. One step per slot could take 10,000.
    low, high = weight, taken.bit_count() + weight
    while low < high:
        middle = (low + high) // 2
        if middle - (taken & ((1 << middle) - 1)).bit_count() < weight:
            low = middle + 1
        else:
            high = middle
    return ~taken & ((1 << low) - 1)


def lowest_slot(mask: int) -> int:
    """Return the lowest slot of a mask."""
    return (mask & -mask).bit_length() - 1
