"""Recount what the scoped token holds and awaits, and compare with its quotas and the product's counts."""

from tests.sim.clients.lock_client import KEYS
from tests.sim.clients.scoped_client import ScopedClient
from tests.sim.world import Violation

RIGHTS = ScopedClient.rights


def check_held(process, held) -> None:
    """Check one replica after an entry or a snapshot."""
    records = [held.get(key) for key in (*KEYS, b"pool")]
    records += [permit for semaphore in held.semaphores.values() for permit in semaphore.permits.values()]
    count = sum(record.weight for record in records if record and record.token_name == RIGHTS.name)
    _compare(process, "held", count, held.by_token_name, RIGHTS.max_held)


def check_waiting(process, manager) -> None:
    """Check a leader after an iteration."""
    count = sum(len(own) for session, own in manager._waiters._sessions.items() if session.rights.name)
    _compare(process, "waiting", count, manager.waiting_by_token_name, RIGHTS.max_waiting)
    if not (manager.keys.states or manager.groups.in_flight):
        _compare(process, "in flight", 0, manager._quotas._in_flight, 0)


def _compare(process, what, count, counts, quota) -> None:
    if count > quota or count != counts.get(RIGHTS.name, 0):
        raise Violation("quotas hold", f"{process.name}: {count} {what}, counted {counts}, quota {quota}")
