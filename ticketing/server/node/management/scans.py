"""Walk the whole lock table in slices, so that a query of a million locks delays no heartbeat."""

from collections.abc import Generator

from ticketing.server.locks.table.index import TokenCursor
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.node.errors import CannotError
from ticketing.server.node.management.preconditions import require_member
from ticketing.server.node.state.local import LocalProcess

SLICE = 2_048
"""Items examined in one step, which takes up to a few milliseconds."""

type Scan[T] = Generator[None, None, T]
"""A query that yields between its slices and returns its answer. Close it if you abandon it."""


def grant_slices(local: LocalProcess) -> Generator[list[LockRecord]]:
    """Yield all grants in slices, oldest first. The table may change between slices. Close the generator after use."""
    table = require_member(local).state.table
    cursor, end = TokenCursor(table.held, table), table.held.tokens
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
