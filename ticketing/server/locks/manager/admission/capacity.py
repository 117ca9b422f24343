"""The manager's capacity limits. Commands read these defaults, so this module imports nothing of the manager."""

from typing import NamedTuple


class ManagerLimits(NamedTuple):
    """Capacity limits. An acquire that would exceed one receives `B`."""

    waiters_per_session: int = 50_000
    waiters_per_key: int = 100_000
    waiters: int = 200_000
    keys: int = 1_000_000
    refuse_in_rush: bool = False
