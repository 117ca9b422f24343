"""Remember which callers of a pool state a limit of their own, because raising the pool does not help them."""

from typing import Final, NamedTuple

from ticketing.common.units import SECOND
from ticketing.server.locks.manager.records import Waiter

CALLERS_MAX: Final = 16
"""For each pool."""
RECENT_NS: Final = 3_600 * SECOND


class StatedLimit(NamedTuple):
    """A client, and the limit that it states for a semaphore."""

    name: str
    token_name: str
    limit: int


class StatedLimits:
    """The latest such callers of each pool in this leader's term."""

    def __init__(self) -> None:
        self._by_pool: dict[bytes, dict[tuple[str, str, int], int]] = {}

    def note(self, pool: bytes, waiter: Waiter) -> None:
        """Record a request that states a limit."""
        callers = self._by_pool.setdefault(pool, {})
        caller = waiter.session.name, waiter.session.rights.name, waiter.limit
        if callers.pop(caller, None) is None and len(callers) >= CALLERS_MAX:
            del callers[next(iter(callers))]
        callers[caller] = waiter.read_ns

    def recent(self, pool: bytes, now_ns: int) -> list[StatedLimit]:
        """Return the callers of the last hour."""
        callers = self._by_pool.get(pool, {})
        return [StatedLimit(*caller) for caller, read_ns in callers.items() if now_ns - read_ns < RECENT_NS]

    def forget(self, pool: bytes) -> None:
        """Drop the callers of a pool that was removed."""
        self._by_pool.pop(pool, None)
