"""Serve the later pages of a listing by key from one scan. A scan for each page would make the listing quadratic.

Invariant: a `_Remainder` has every held key that follows its page, unless the key's fencing token is above
`scanned_token`. Each page first adds those newer grants, so it has the same rows as after a whole scan.

For example, take pages of two keys, while a to g are held with the fencing tokens 1 to 7. The page after b scans all
grants, shows c and d, and keeps e, f and g with `scanned_token` 7. Then e is released, and ee is granted with token 8.
The page after d scans only that grant, skips e, and shows ee and f.

A `Scan` is a generator. Each `yield` lets the node serve requests, so the table can change there.
"""

from collections.abc import Callable, Hashable
from contextlib import closing
from dataclasses import dataclass, field
from heapq import heappop, heappush

from ticketing.server.locks.table.index import HeldKeys, TokenCursor
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.locks.table.table import LockTable
from ticketing.server.node.management.scans import SLICE, Scan

KEPT_MAX = 4
"""Further concurrent listings scan the table for each page."""
KEPT_TICKS = 200
"""A listing counts as abandoned after this many housekeeping ticks, which is 10 s."""
CHEAP_SLICE = 20_000
"""The records passed, or the keys freed, in one step."""


@dataclass(eq=False)
class _Remainder:
    """The keys that a listing has yet to show."""

    heap: list[bytes] = field(default_factory=list)
    """It can also have freed keys, and repeat a key that was granted again."""
    scanned_token: int = 0
    """The fencing token of the newest grant that was scanned."""
    idle_ticks: int = 0


class LaterPages:
    """Keeps the remainders of a few listings between their pages."""

    def __init__(self) -> None:
        self._kept: dict[tuple[Hashable, bytes], _Remainder] = {}
        """By listing, and by the last key that it has shown."""

    def keys(
        self, table: LockTable, listing: Hashable, passes: Callable[[bytes], bool], after: bytes, limit: int
    ) -> Scan[list[bytes]]:
        """Find the `limit` smallest keys above `after`, and one more if there is a further page.

        Calls with an equal `listing` must have the same domain and filter. Stop the scan if the table is replaced.
        """
        index = table.held
        rest = self._kept.pop((listing, after), None)
        if rest is None or rest.idle_ticks > KEPT_TICKS:
            rest = _Remainder()
        with closing(TokenCursor(index, table)) as cursor:
            first_unscanned = _first_above(index, rest.scanned_token)
            if first_unscanned is None:
                rest = _Remainder()  # Scan everything, from the oldest grant.
            else:
                cursor.at = first_unscanned
            while not _scan_slice(cursor, rest, passes, after):
                yield
        found = yield from _pop_smallest(rest, index, passes, limit + 1)
        has_next_page = len(found) > limit
        held_keys = index.count + index.aliases
        mostly_freed = len(rest.heap) > 2 * held_keys
        if has_next_page and not mostly_freed and len(self._kept) < KEPT_MAX:
            last_shown = found[limit - 1]
            first_of_next_page = found[limit]
            heappush(rest.heap, first_of_next_page)
            rest.idle_ticks = 0
            self._kept[listing, last_shown] = rest
        return found

    def tick(self) -> None:
        """Free a slice of each abandoned listing."""
        for position, rest in list(self._kept.items()):
            rest.idle_ticks += 1
            if rest.idle_ticks > KEPT_TICKS:
                del rest.heap[-CHEAP_SLICE:]
                if not rest.heap:
                    del self._kept[position]


def _pop_smallest(
    rest: _Remainder, index: HeldKeys, passes: Callable[[bytes], bool], count: int
) -> Scan[list[bytes]]:
    """Take up to `count` different keys that are still held and still pass the filter."""
    found: list[bytes] = []
    while rest.heap and len(found) < count:
        key = heappop(rest.heap)
        repeated = bool(found) and key == found[-1]
        if key in index and not repeated and passes(key):
            found.append(key)
        if len(rest.heap) % SLICE == 0:
            yield
    return found


def _first_above(index: HeldKeys, token: int) -> LockRecord | None:
    """Return the oldest grant above a fencing token, or None if it is too far from the newest.

    The grants form a ring in token order, which the sentinel `index.tokens` closes. If no grant is above the token,
    the result is that sentinel.
    """
    held = index.tokens
    for _ in range(CHEAP_SLICE):
        if held.older.token <= token:
            return held
        held = held.older
    return None


def _scan_slice(cursor: TokenCursor, rest: _Remainder, passes: Callable[[bytes], bool], after: bytes) -> bool:
    """Add the keys of the next grants, and return whether none is left."""
    end = cursor.index.tokens
    for _ in range(SLICE):
        held = cursor.at
        if held is end:
            break
        for key in held.stored_keys:
            if key > after and passes(key):
                heappush(rest.heap, key)
        rest.scanned_token = held.token
        cursor.at = held.newer
    return cursor.at is end
