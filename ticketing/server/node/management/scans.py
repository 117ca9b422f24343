"""Walk the whole lock table in slices, so that a query of a million locks delays no heartbeat."""

from bisect import bisect_right
from collections.abc import Generator
from operator import itemgetter

from ticketing.server.locks.table.index import HeldKeys, TokenCursor
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.node.errors import CannotError
from ticketing.server.node.management.preconditions import require_member
from ticketing.server.node.state.local import LocalProcess

SLICE = 2_048
"""Items examined in one step, which takes up to a few milliseconds."""

type Scan[T] = Generator[None, None, T]
"""A query that yields between its slices and returns its answer. Close it if you abandon it."""


class Landmarks:
    """Remembers about one grant of each slice, so that a later scan can begin near a fencing token.

    The table has no index by fencing token, and an open cursor would slow every release. A landmark is only a name, so
    it keeps nothing alive, and counts only while its grant is held.
    """

    def __init__(self) -> None:
        self._marks: list[tuple[int, bytes]] = []
        """The fencing token and the stored key of each, in rising order."""

    def start_for(self, index: HeldKeys, token: int) -> LockRecord | None:
        """Return the newest landmark that is not above a fencing token. Forget those whose grants have ended."""
        self._marks = [mark for mark in self._marks if index.find(mark[1], mark[0]) is not None]
        count = bisect_right(self._marks, token, key=itemgetter(0))
        return index[self._marks[count - 1][1]] if count else None

    def add(self, held: LockRecord) -> None:
        """Remember a grant."""
        self._marks.insert(bisect_right(self._marks, held.token, key=itemgetter(0)), (held.token, held.key))


def grant_slices(local: LocalProcess, first: LockRecord | None = None) -> Generator[list[LockRecord]]:
    """Yield the grants in slices, from the oldest or from `first`, which must be held when the first slice is read.

    The table may change between slices. Close the generator after use.
    """
    table = require_member(local).state.table
    cursor, end = TokenCursor(table.held, table), table.held.tokens
    if first is not None:
        cursor.at = first
    try:
        while True:
            records, held = [], cursor.at
            for _ in range(SLICE):
                if held is end:
                    break
                records.append(held)
                held = held.newer
            cursor.at = held
            yield records
            if require_member(local).state.table is not table:
                raise CannotError(
                    "no_leader", "a snapshot replaced this node's locks during the search; retry"
                )
            if held is end:
                return
    finally:
        cursor.close()
