"""The held keys of a table, indexed by key and ordered by fencing token.

Python resizes a dict in one step, which takes about 170 ms for a million keys. Spreading the keys over `PARTS`
dicts keeps each resize short. Choosing a dict costs several times as much as the lookup, so a small index uses one.
"""

import sys
from collections.abc import Iterator
from typing import Final

from ticketing.protocol.fields import SHARED
from ticketing.server.locks.counts import add_count
from ticketing.server.locks.table.record import DETACHED, GroupRecord, LockRecord, new_sentinel
from ticketing.server.locks.table.semaphore import Semaphore
from ticketing.server.locks.token_names import SEPARATOR

_PART_BITS = 8
PARTS = 1 << _PART_BITS
_SHIFT: Final = sys.hash_info.width - _PART_BITS
SPLIT_ABOVE: Final = 2_048
"""With more keys than this, the index is split for good. That takes less than a millisecond."""


class HeldKeys:
    """The held keys. Only the table changes them.

    The high bits of a key's hash select its dict, because the dict itself uses the low bits. The choice differs
    between processes but is never visible, since all iteration is in token order.
    """

    def __init__(self) -> None:
        self.tokens = new_sentinel()
        """The sentinel of the circular list of all records in token order."""
        self.cursors: list[TokenCursor] = []
        # The shift keeps the sign, and -128..127 are all valid list indexes.
        self._parts: list[dict[bytes, LockRecord]] = [{} for _ in range(PARTS)]
        self._split = False
        self.count = 0
        """The number of records."""
        self.groups = 0
        """How many of them are key sets, permits or readers."""
        self.permits = 0
        """The number of semaphores' grants, whatever their weights."""
        self.permits_in_use = 0
        """The sum of their weights."""
        self.weighted = 0
        """How many of them have a weight above 1."""
        self.outgrown = 0
        """The number of pools that have more permits in use than the limit under which a holder was granted."""
        self.readers = 0
        self.shared_keys = 0
        """The number of keys that readers hold."""
        self.aliases = 0
        """The number of keys in sets, not counting each set's first."""
        self.semaphores: dict[bytes, Semaphore] = {}
        """By name, including the keys that readers hold."""
        self.by_token_name: dict[str, int] = {}
        """The number of keys and permits that each named client token holds."""

    def get(self, key: bytes) -> LockRecord | None:
        """Return the record of a held key, or None."""
        return self._parts[hash(key) >> _SHIFT if self._split else 0].get(key)

    def find(self, key: bytes, token: int) -> LockRecord | None:
        """Return the grant with this fencing token, given its key, any key of its set, or its semaphore's name."""
        held = self._parts[hash(key) >> _SHIFT if self._split else 0].get(key)
        if held is not None:
            return held if held.token == token else None
        return self.semaphores[key].permits.get(token) if key in self.semaphores else None

    def find_owner(self, key: bytes, owner: int) -> LockRecord | None:
        """Like `find`, by owner."""
        held = self.semaphores[key].of_owner(owner) if key in self.semaphores else self.get(key)
        return held if held is not None and held.owner == owner else None

    def oldest_token(self, key: bytes) -> int:
        """Return the lowest fencing token among the holders of a key or semaphore, or 0 if there is none."""
        if key in self.semaphores:
            return next(iter(self.semaphores[key].permits))
        held = self.get(key)
        return 0 if held is None else held.token

    def taken_slots(self, name: bytes) -> int:
        """Return the mask of the slots that a name's permits or readers hold."""
        return self.semaphores[name].taken if name in self.semaphores else 0

    def takes_permits(self, name: bytes) -> bool:
        """Return whether no lock, key set or reader holds a name."""
        return self.semaphores[name].limit != SHARED if name in self.semaphores else name not in self

    def can_grant(
        self, keys: tuple[bytes, ...], limit: int, weight: int = 1, *, any_limit: bool = True
    ) -> bool:
        """Return whether the keys have room for one more holder. Each replica checks the leader's decision so."""
        semaphore = self.semaphores.get(keys[0])
        if semaphore is not None:
            mixes = any_limit and SHARED not in (limit, semaphore.limit)
            agrees = mixes or semaphore.limits.first_two() == [limit]
            return agrees and semaphore.limits.used + weight <= min(limit, semaphore.limit)
        return not any(key in self or key in self.semaphores for key in keys)

    def __getitem__(self, key: bytes) -> LockRecord:
        return self._parts[hash(key) >> _SHIFT if self._split else 0][key]

    def __contains__(self, key: bytes) -> bool:
        return key in self._parts[hash(key) >> _SHIFT if self._split else 0]

    def __len__(self) -> int:
        return self.count

    def __iter__(self) -> Iterator[bytes]:
        return (held.key for held in self.values())

    def values(self) -> Iterator[LockRecord]:
        """Iterate in token order. To change the table between steps, use a `TokenCursor` instead."""
        end = self.tokens
        held = end.newer
        while held is not end:
            yield held
            held = held.newer

    def items(self) -> Iterator[tuple[bytes, LockRecord]]:
        """Iterate over (key, record) in token order."""
        return ((held.key, held) for held in self.values())

    def add(self, held: LockRecord) -> None:
        """Insert a record. Its fencing token must be the highest.

        A hand-over adds the new record before it removes the old one, so that no cursor misses the key.
        """
        self.count += 1
        key = held.key
        if not self._split and self.count + self.aliases > SPLIT_ABOVE:
            self._split_up()
        self._parts[hash(key) >> _SHIFT if self._split else 0][key] = held
        end = self.tokens
        newest = end.older
        held.older = newest
        held.newer = end
        newest.newer = end.older = held
        if SEPARATOR in held.label:
            add_count(self.by_token_name, held.token_name, len(held.stored_keys) * held.weight)

    def _split_up(self) -> None:
        whole, self._parts[0], self._split = self._parts[0], {}, True
        for key, held in whole.items():
            self._parts[hash(key) >> _SHIFT][key] = held

    def remove(self, held: LockRecord, handed_over: bool = False) -> None:
        """Remove a record. Its key becomes free unless it was handed over."""
        self.count -= 1
        if not handed_over:
            key = held.key
            del self._parts[hash(key) >> _SHIFT if self._split else 0][key]
        if self.cursors:
            for cursor in self.cursors:
                cursor.on_remove(held)
        before, after = held.older, held.newer
        before.newer = after
        after.older = before
        held.older = held.newer = DETACHED
        if self.by_token_name and SEPARATOR in held.label:
            add_count(self.by_token_name, held.token_name, -len(held.stored_keys) * held.weight)

    def add_group(self, held: GroupRecord) -> None:
        """Insert a key set, a permit or a reader."""
        self.add(held)
        self.groups += 1
        self.aliases += len(held.keys) - 1
        for key in held.keys[1:]:
            self._parts[hash(key) >> _SHIFT if self._split else 0][key] = held
        if held.limit:
            if held.keys[0] not in self.semaphores:
                self.semaphores[held.keys[0]] = Semaphore()
                self.shared_keys += held.shared
            self.semaphores[held.keys[0]].add(held)
            self._count_holder(held, 1)

    def _count_holder(self, held: GroupRecord, change: int) -> None:
        weight = held.weight
        limits = self.semaphores[held.keys[0]].limits
        was_outgrown = limits.used > limits.smallest
        limits.add(held.limit, change * weight)
        self.outgrown += int(limits.used > limits.smallest) - int(was_outgrown)
        if held.shared:
            self.readers += change
        else:
            self.permits += change
            self.permits_in_use += change * weight
            if weight > 1:
                self.weighted += change

    def replace_permit(self, former: GroupRecord, held: GroupRecord) -> None:
        """Hand a permit's slots over to a new record with the same limit and weight."""
        self.add(held)
        self.remove(former, handed_over=True)
        self.semaphores[held.keys[0]].remove(former)
        self.semaphores[held.keys[0]].add(held)

    def remove_group(self, held: GroupRecord) -> None:
        """Free a whole key set, a permit or a reader's share."""
        self.remove(held)
        self.groups -= 1
        self.aliases -= len(held.keys) - 1
        for key in held.keys[1:]:
            del self._parts[hash(key) >> _SHIFT if self._split else 0][key]
        if held.limit:
            self._count_holder(held, -1)
            semaphore = self.semaphores[held.keys[0]]
            semaphore.remove(held)
            if not semaphore.permits:
                del self.semaphores[held.keys[0]]
                self.shared_keys -= held.shared

    def take_any(self) -> LockRecord | None:
        """Remove any record, or return None if none is left."""
        held = self.tokens.older
        if held is self.tokens or held is DETACHED:
            return None
        if isinstance(held, GroupRecord):
            self.remove_group(held)
        else:
            self.remove(held)
        return held


class TokenCursor:
    """A position in fencing-token order that stays valid while the table changes.

    The index notifies every open cursor of each change, so close a cursor when it is no longer needed.
    """

    __slots__ = ("_table", "at", "index")

    def __init__(self, index: HeldKeys, table: object) -> None:
        self._table = table  # only kept alive: a table dismantles its index when it is collected
        self.index = index
        self.at = index.tokens.newer
        """The next record to visit, or the sentinel `tokens` at the end."""
        index.cursors.append(self)

    def on_remove(self, held: LockRecord) -> None:
        """Handle a record that is about to be removed."""
        if held is self.at:
            self.at = held.newer

    def on_extend(self, held: LockRecord) -> None:
        """Handle a record that is about to change in place."""

    @property
    def open(self) -> bool:
        """Whether the cursor still receives notifications."""
        return self in self.index.cursors

    def close(self) -> None:
        """Stop the notifications. Repeated calls do nothing."""
        if self.open:
            self.index.cursors.remove(self)
        self.at = self.index.tokens
