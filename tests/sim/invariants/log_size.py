"""Check the upper and lower bounds on a member's log size."""

from tests.sim.invariants.observations import Domain
from tests.sim.world import Violation
from ticketing.server.raft.core import COMPACTED_AT_ONCE, Raft
from ticketing.server.raft.log import ENTRY_OVERHEAD
from ticketing.server.raft.types import EntryKind


def check_uncommitted(name: str, raft: Raft, shared: int = 0) -> None:
    """Check the limit on uncommitted bytes. A term's first entry and configuration entries are exempt.

    So are the entries up to `shared`. A leader has committed them, but they came in a tail, which does not say so.
    """
    replica = raft._replica
    committed = max(replica.commit_index, min(shared, replica.log.last_index))
    found = replica.log.bytes_between(committed, replica.log.last_index)
    limit = replica.settings.uncommitted_bytes_max
    if found <= limit:
        return
    for entry in replica.log.entries(committed + 1, replica.log.last_index):
        if entry.kind != EntryKind.COMMANDS:
            found -= len(entry.data) + ENTRY_OVERHEAD
    if found > limit:
        raise Violation("bounded log", f"{name}: {found} bytes are not committed")


def check_kept(name: str, raft: Raft) -> None:
    """Check that applied entries are compacted, unless a snapshot's receiver needs them.

    Call this when Raft outputs committed entries, which is when it compacts.
    """
    replica, lead = raft._replica, raft._election.leader_state
    log, settings = replica.log, replica.settings
    limit = settings.log_keep_bytes + settings.log_keep_bytes // 8
    if lead is not None and any(progress.pin >= 0 for progress in lead.replication.members.values()):
        limit = max(limit, settings.learner_log_bytes_max)
    kept = log.bytes_between(log.base_index, replica.applied_index)
    if kept > limit and replica.applied_index - log.base_index < COMPACTED_AT_ONCE:
        raise Violation("bounded log", f"{name}: {kept} bytes are kept that are applied")


def check_compacted(name: str, raft: Raft, domain: Domain) -> None:
    """Check that a compaction has kept `log_keep_bytes`, to within one entry."""
    replica = raft._replica
    log = replica.log
    known = domain.known.get((log.base_index, log.base_term))
    if known is None:
        return
    kept = log.bytes_between(log.base_index, replica.applied_index)
    if kept + len(known[1]) + ENTRY_OVERHEAD <= replica.settings.log_keep_bytes:
        raise Violation("bounded log", f"{name} keeps no more than {kept} bytes that are applied")
