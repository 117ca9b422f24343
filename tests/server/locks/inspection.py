"""Facts about a lock manager that only tests and the simulator need."""

from ticketing.server.locks.manager.manager import LockManager


def budget_left(manager: LockManager) -> tuple[int, int]:
    """Return the unspent bytes of the ordinary proposal budget and of the reserve."""
    proposals = manager.proposals
    left = proposals._budget - proposals.pending_bytes
    return max(0, left), max(0, proposals._reserve + min(0, left))


def is_starved(manager: LockManager) -> bool:
    """Return whether any command is deferred for lack of budget."""
    ends = manager.proposals.deferred_cancels or manager.keys.deferred_ends or manager.expiry.deferred
    return bool(ends or (manager.keys.deferred_grants and manager.gate_open))
