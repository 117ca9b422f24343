"""Lists of held keys for the admin API. They use the existing orders and never sort the whole table."""

from collections.abc import Callable
from heapq import heapify, heappop, heapreplace

from ticketing.common.units import SECOND
from ticketing.server.locks.table.index import HeldKeys, TokenCursor
from ticketing.server.locks.table.record import LockRecord

PAGE_MAX = 1_000

KeyFilter = Callable[[bytes], object] | None

_ABOVE_ALL_KEYS = b"\xff"
"""No UTF-8 text begins with this byte."""


def least_left(due: list[LockRecord], count: int) -> list[LockRecord]:
    """Return the `count` records that expire first, by merging the per-lease lists in `due`."""
    firsts = [
        (end.due_next.stamp_ns + lease * SECOND, lease, end.due_next)
        for lease, end in enumerate(due)
        if end.due_next is not end
    ]
    heapify(firsts)
    found: list[LockRecord] = []
    while firsts and len(found) < count:
        _, lease, held = firsts[0]
        found.append(held)
        held = held.due_next
        if held is due[lease]:
            heappop(firsts)
        else:
            heapreplace(firsts, (held.stamp_ns + lease * SECOND, lease, held))
    return found


class KeyPage(TokenCursor):
    """Finds the `count` smallest held keys above `after_key`, in slices.

    Call `step` until it returns True, then read `result` and `last_key`. A key that is held throughout is always
    found, even across hand-overs. A key that is acquired or freed meanwhile may be missed.
    """

    __slots__ = (
        "_after_key",
        "_below_key",
        "_count",
        "_found",
        "_matches",
        "_prefix",
        "keys",
        "last_key",
        "result",
    )

    def __init__(
        self, index: HeldKeys, table: object, after_key: bytes, prefix: bytes, count: int, matches: KeyFilter
    ) -> None:
        assert 0 < count <= PAGE_MAX, count
        super().__init__(index, table)
        self._after_key = after_key
        self._prefix = prefix
        self._count = count
        self._matches = matches
        # Candidates. `_below_key` is their upper bound, and falls as smaller keys are found.
        self._found: dict[bytes, None] = {}
        self._below_key = _ABOVE_ALL_KEYS
        self.result: list[LockRecord] = []
        """The records as of the final step."""
        self.keys: list[bytes] = []
        """The key of each record in `result`. A key set appears once for each of its keys."""
        self.last_key: bytes | None = None
        """`after_key` for the next page, or None on the last page."""

    def step(self, limit: int = 4_096) -> bool:
        """Examine up to `limit` keys (a millisecond or two by default), and return whether the page is complete."""
        assert self.open, "this page is complete or closed"
        held, end = self.at, self.index.tokens
        after_key, prefix, found, matches = self._after_key, self._prefix, self._found, self._matches
        below_key, trim_at = self._below_key, 2 * self._count + 2
        for _ in range(limit):
            if held is end:
                break
            for key in held.stored_keys:
                if (
                    after_key < key < below_key
                    and key.startswith(prefix)
                    and (matches is None or matches(key))
                ):
                    found[key] = None
                    if len(found) >= trim_at:
                        below_key = self._trim()
            held = held.newer
        self.at, self._below_key = held, below_key
        if held is not end:
            return False
        keys = sorted(found)
        if len(keys) > self._count:
            del keys[self._count :]
            self.last_key = keys[-1]
        self.keys = [key for key in keys if key in self.index]
        self.result = [self.index[key] for key in self.keys]
        self.close()
        return True

    def _trim(self) -> bytes:
        """Keep one candidate more than needed, to detect a next page, and return the new upper bound."""
        keys = sorted(self._found)[: self._count + 1]
        self._found.clear()
        self._found.update(dict.fromkeys(keys))
        return keys[-1]
