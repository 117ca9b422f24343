"""The held keys of a table, indexed by key and ordered by fencing token.

Python resizes a dict in one step, which takes about 170 ms for a million keys. Spreading the keys over `PARTS`
dicts keeps each resize short.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator

from ticketing.locks.table.record import DETACHED, LockRecord, sentinel

_PART_BITS = 8
PARTS = 1 << _PART_BITS
_SHIFT = sys.hash_info.width - _PART_BITS


class HeldKeys:
    """The held keys. Only the table changes them.

    The high bits of a key's hash select its dict, because the dict itself uses the low bits. The choice differs
    between processes but is never visible, since all iteration is in token order.
    """

    def __init__(self) -> None:
        self.tokens = sentinel()
        """The sentinel of the circular list of all records in token order."""
        self.cursors: list[TokenCursor] = []
        # The shift keeps the sign, and -128..127 are all valid list indexes.
        self._parts: list[dict[bytes, LockRecord]] = [{} for _ in range(PARTS)]
        self.count = 0

    def get(self, key: bytes) -> LockRecord | None:
        """Return the record of a held key, or None."""
        return self._parts[hash(key) >> _SHIFT].get(key)

    def __getitem__(self, key: bytes) -> LockRecord:
        return self._parts[hash(key) >> _SHIFT][key]

    def __contains__(self, key: bytes) -> bool:
        return key in self._parts[hash(key) >> _SHIFT]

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
        """Insert the record of a free key. Its fencing token must be the highest."""
        self.count += 1
        key = held.key
        self._parts[hash(key) >> _SHIFT][key] = held
        self._link_newest(held)

    def replace(self, former: LockRecord, held: LockRecord) -> None:
        """Hand a key over to a new record. Its fencing token must be the highest."""
        key = held.key
        assert key is former.key, "records must share the key object that the dict keeps"
        self._parts[hash(key) >> _SHIFT][key] = held
        self._link_newest(held)
        # Unlink last, so that a cursor on the final record moves to its replacement and not to the end.
        self._unlink(former)

    def remove(self, held: LockRecord) -> None:
        """Free a held key."""
        self.count -= 1
        del self._parts[hash(held.key) >> _SHIFT][held.key]
        self._unlink(held)

    def take_any(self) -> LockRecord | None:
        """Remove any record, or return None if none is left. Lookups are invalid after the first call."""
        parts = self._parts
        while parts:
            if parts[-1]:
                self.count -= 1
                held = parts[-1].popitem()[1]
                self._unlink(held)
                return held
            parts.pop()
        return None

    def _link_newest(self, held: LockRecord) -> None:
        end = self.tokens
        newest = end.older
        held.older = newest
        held.newer = end
        newest.newer = end.older = held

    def _unlink(self, held: LockRecord) -> None:
        for cursor in self.cursors:
            cursor.on_remove(held)
        before, after = held.older, held.newer
        before.newer = after
        after.older = before
        held.older = held.newer = DETACHED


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
