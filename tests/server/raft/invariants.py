"""Invariants of a single Raft member, for tests and the simulator.

These walk the whole log, so they are too slow for the product. The invariants between members (election safety, log
matching, leader completeness, state machine safety) are checked by the harness that sees all of them.
"""

from tests.support.violation import Violation
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import Role
from ticketing.server.raft.entry import Entry
from ticketing.server.raft.log import ENTRY_OVERHEAD, Log
from ticketing.server.raft.messages import decode_change
from ticketing.server.raft.progress import Flow
from ticketing.server.raft.quorum import Vote, outcome
from ticketing.server.raft.replica import Replica
from ticketing.server.raft.replication import Replication
from ticketing.server.raft.types import EntryKind


def check(raft: Raft, *, whole: bool = True) -> None:
    """Assert a member's invariants. Without `whole`, check only the last log entry."""
    replica = raft._replica
    _check_bounds(replica)
    if whole:
        _check_log(replica)
        _check_configurations(replica)
    _check_role(raft)
    lead = raft._election.leader_state
    if lead is not None:
        assert lead.term_start_index <= replica.log.last_index
        _check_replication(replica, lead.replication)


def _check_bounds(replica: Replica) -> None:
    log = replica.log
    assert log.base_index <= replica.applied_index, (log.base_index, replica.applied_index)
    assert replica.applied_index <= replica.commit_index, (replica.applied_index, replica.commit_index)
    assert replica.commit_index <= log.last_index, (replica.commit_index, log.last_index)
    assert log.last_term <= replica.term, (log.last_term, replica.term)


def _check_log(replica: Replica) -> None:
    log = replica.log
    index, term, stamp, size = log.base_index, log.base_term, None, 0
    for entry in log.entries(log.base_index + 1, log.last_index):
        index += 1
        assert entry.index == index, (entry, index)
        assert entry.term >= term, (entry, term)
        assert stamp is None or entry.stamp_ns >= stamp, (entry, entry.stamp_ns, stamp)
        term, stamp = entry.term, entry.stamp_ns
        size += len(entry.data) + ENTRY_OVERHEAD
    assert index == log.last_index
    assert log.bytes_between(log.base_index, log.last_index) == size


def _check_configurations(replica: Replica) -> None:
    log = replica.log
    configurations = replica.configurations
    newest = [
        entry
        for entry in log.entries(log.base_index + 1, log.last_index)
        if entry.kind == EntryKind.CONFIGURATION
    ]
    if newest:
        assert configurations.newest_index == newest[-1].index
        assert configurations.newest == decode_change(newest[-1].data).configuration
    else:
        assert configurations.newest_index <= log.base_index
    assert configurations.at(log.base_index) is not None
    # One open change at most: the second is proposed once the first is committed (thesis 4.3).
    if sum(entry.index > replica.commit_index for entry in newest) > 1:
        raise Violation("one open change", f"{replica.me} has committed {replica.commit_index} of {newest}")


def _check_role(raft: Raft) -> None:
    election = raft._election
    leads = raft.role is Role.LEADER
    assert leads == (election.leader_state is not None)
    assert leads == (raft.leader == raft.me)
    if raft.role in (Role.PRE_CANDIDATE, Role.CANDIDATE):
        assert raft.leader is None, raft.leader
    if raft.role in (Role.CANDIDATE, Role.LEADER):
        assert raft.vote == raft.me, raft.vote
    if leads:
        assert raft.last_term == raft.term, (raft.last_term, raft.term)
    assert raft.confirmed <= leads
    assert raft.own_term_committed <= leads


def _check_replication(replica: Replica, replication: Replication) -> None:
    log = replica.log
    assert tuple(replication.members) == replica.configurations.newest.members()
    prompt = {member: not progress.batched for member, progress in replication.members.items()}
    assert outcome(replica.configurations.newest, prompt) is Vote.WON, f"a commit needs a batch: {prompt}"
    for member, progress in replication.members.items():
        if member == replica.me:
            assert progress is replication.own
            continue
        assert progress.match < progress.next, (member, progress.match, progress.next)
        assert progress.match <= log.last_index, (member, progress.match, log.last_index)
        assert progress.next <= log.last_index + 1, (member, progress.next, log.last_index)
        assert progress.acknowledged <= progress.match or progress.rolled_back
        assert max(progress.acked_round, progress.sent_round) <= replication.round
        if progress.flow is Flow.REPLICATE:
            # A single entry may exceed the window if nothing else is in flight.
            inflight = log.bytes_between(progress.match, progress.next - 1)
            single = progress.next - 1 <= max(progress.match, log.base_index) + 1
            assert inflight <= replica.settings.inflight_bytes_max or single, (member, inflight)
        else:
            assert progress.flow is Flow.SNAPSHOT or progress.snapshot_index == 0
        if progress.pin >= 0:
            assert progress.pin >= log.base_index, (member, progress.pin, log.base_index)


class Witness:
    """Checks that a member's counters never decrease and its decisions never change."""

    __slots__ = ("_applied", "_commit", "_raft", "_role", "_term", "_vote")

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._remember()

    def observe(self, *, whole: bool = True) -> None:
        """Run `check`, and compare with the previous observation."""
        raft = self._raft
        check(raft, whole=whole)
        assert raft.term >= self._term, (raft.term, self._term)
        assert raft.commit_index >= self._commit, (raft.commit_index, self._commit)
        assert raft.applied_index >= self._applied, (raft.applied_index, self._applied)
        if raft.term == self._term:
            if self._vote not in (None, raft.vote):
                raise Violation(
                    "one vote a term", f"{raft.me}: {self._vote}, then {raft.vote} in {raft.term}"
                )
            if raft.role is Role.LEADER:
                assert self._role in (Role.LEADER, Role.CANDIDATE), (
                    "a leader must have campaigned in its term"
                )
        self._remember()

    def _remember(self) -> None:
        raft = self._raft
        self._term = raft.term
        self._vote = raft.vote
        self._role = raft.role
        self._commit = raft.commit_index
        self._applied = raft.applied_index


def entry_at(log: Log, index: int) -> Entry:
    """Return the entry at an index after the base."""
    return log.entries(index, index)[0]
