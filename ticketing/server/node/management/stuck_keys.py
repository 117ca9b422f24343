"""Find the key on which callers keep timing out although its holder does not change."""

from collections import Counter

from ticketing.protocol.reports.models import StuckKey
from ticketing.server.locks.manager.manager import LockManager
from ticketing.server.locks.table.table import LockTable
from ticketing.server.node.management.lock_search import any_grant

HELD_MS = 10_000
"""A key that changes hands more often is busy, but not stuck."""
TIMEOUTS_MIN = 20
"""Fewer can come from one standby that asks again every few seconds."""
CANDIDATES_MAX = 64


def stuck_key(table: LockTable, manager: LockManager, timeouts: Counter[bytes], wall_ms: int) -> StuckKey:
    """Return the stuck key with the most `timeouts`, or an empty model."""
    for asked, count in timeouts.most_common(CANDIDATES_MAX):
        if count < TIMEOUTS_MIN:
            break
        key = manager.blocked_by(asked) or asked  # A key set's timeout may count for a key that is free.
        oldest = newest = any_grant(table, key)
        if oldest is not None and oldest.limit and not oldest.shared:
            # One old reader blocks every writer, but a semaphore works as long as any permit changes hands.
            newest = next(reversed(table.held.semaphores[key].permits.values()))
        if oldest is not None and newest is not None and wall_ms - newest.granted_wall_ms >= HELD_MS:
            held_ms = wall_ms - oldest.granted_wall_ms
            return StuckKey(key.decode(), oldest.name, held_ms, manager.waiting_for(key), count)
    return StuckKey()
