"""Compare a leader's view with the real logs.

Committed entries must be stored on a majority, and acknowledged entries on the member that acknowledged them.
"""

from collections import deque
from collections.abc import Mapping

from tests.sim.invariants.acknowledgements import Acknowledgements
from tests.sim.quorum import majority
from tests.sim.world import MS, Violation
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import Role
from ticketing.server.raft.types import Configuration, Member
lazy from tests.sim.process import Process

CAUGHT_UP_NS = 1200 * MS
"""A promoted learner must have everything committed this long ago. It exceeds an election timeout."""
ITERATION_MAX_NS = 100 * MS
"""In a longer iteration, stall handling may have shifted the compared timestamps."""


class Majorities:
    """`processes` holds every past and present member. A dead one keeps its last state."""

    def __init__(self, processes: Mapping[Member, Process], answers: Acknowledgements) -> None:
        self._processes = processes
        self._acks = answers
        self._promoted: dict[Raft, int] = {}
        """The index of each leader's last checked configuration."""
        self._commit_history: dict[Raft, deque[tuple[int, int]]] = {}
        """Each leader's recent commit indexes, with true times."""

    def not_leading(self, raft: Raft) -> None:
        """Call after an iteration of a non-leader."""
        self._commit_history.pop(raft, None)

    def leading(self, process: Process, raft: Raft, *, commit_before: int) -> None:
        """Call after an iteration that changed a leader's term, log or commit index."""
        # In the iteration of its election, a member may also have committed entries as a follower.
        as_leader = raft in self._commit_history or raft.own_term_committed
        if as_leader and raft.commit_index > commit_before:
            self._check_commit(process, raft)
        self._check_promoted(process, raft)

    def _check_commit(self, process: Process, raft: Raft) -> None:
        index = raft.commit_index
        configurations = raft._replica.configurations
        # The newest configuration decides, but its predecessor may have in the iteration that appended it.
        deciding = [configurations.at(index), configurations.newest]
        if not any(self._have(raft, configuration, index) for configuration in deciding):
            raise Violation(
                "a majority has what is committed", f"{process.name} commits {index}: {deciding[0]}"
            )

    def _have(self, raft: Raft, configuration: Configuration, index: int) -> bool:
        term = raft._replica.log.term_at(index)
        return majority(lambda voter: self._has(voter, index, term), configuration)

    def _has(self, member: Member, index: int, term: int) -> bool:
        process = self._processes.get(member)
        raft = None if process is None else process.node.raft
        if raft is None or raft.me != member:
            return False
        log = raft._replica.log
        return index < log.base_index or log.contains(index, term)

    def check_answers(self, process: Process, raft: Raft) -> None:
        """Check that the rounds and entries that a leader counts were really acknowledged."""
        lead = raft._election.leader_state
        assert lead is not None
        replica = raft._replica
        mine, term = replica.log, replica.term
        for member, progress in lead.replication.members.items():
            if progress is lead.replication.own:
                continue
            if progress.acked_round > self._acks.answered_round(member, term):
                raise Violation(
                    "counted rounds were acknowledged",
                    f"{process.name} counts round {progress.acked_round} of {member}",
                )
            other = self._processes.get(member)
            if other is None or not progress.match:
                continue
            follower = other.node.raft
            # A majority can go on to another domain while this leader is paused.
            if follower is None or other.node.local.domain_id != process.node.local.domain_id:
                continue
            theirs = follower._replica
            if theirs.me != member or theirs.term > term:
                continue
            log = theirs.log
            index = progress.match
            if log.last_index < index:
                raise Violation(
                    "what was acknowledged is stored",
                    f"{process.name} takes {index} for acknowledged by {other.name}: {log.last_index}",
                )
            if index > max(log.base_index, mine.base_index) and log.term_at(index) != mine.term_at(index):
                raise Violation(
                    "what was acknowledged is stored", f"{process.name} and {other.name} differ at {index}"
                )

    def _check_promoted(self, process: Process, raft: Raft) -> None:
        """Check that a new voter has caught up."""
        now = process.world.now
        history = self._commit_history.setdefault(raft, deque())
        while len(history) > 1 and history[1][0] <= now - CAUGHT_UP_NS:
            history.popleft()
        configuration = raft.configuration
        # Check only at the proposal, because the voter may stall before the commit.
        index = raft.configuration_index
        fresh = configuration.joint and index > raft.commit_index and self._promoted.get(raft) != index
        self._promoted[raft] = index
        promoted = (voter for voter in configuration.voters if voter not in configuration.outgoing)
        if fresh and (absent := [voter for voter in promoted if voter not in self._processes]):
            raise Violation("no lagging voter", f"{process.name} promotes {absent}, which never joined")
        if fresh and history and history[0][0] <= now - CAUGHT_UP_NS:
            for voter in configuration.voters:
                other = self._processes.get(voter)
                if voter in configuration.outgoing or other is None or other.node.raft is None:
                    continue
                if other.node.raft.last_index < history[0][1]:
                    raise Violation(
                        "no lagging voter",
                        f"{other.name} has {other.node.raft.last_index} of {history[0][1]} that were committed",
                    )
        if not history or history[-1][1] != raft.commit_index:
            history.append((now, raft.commit_index))


def check_pre_vote(process: Process, raft: Raft) -> None:
    """Check that a member grants no pre-vote while it hears from a leader."""
    if raft.leader is None or raft.role is Role.LEADER:
        return
    now_ns = process.clock.elapsed_ns()
    heard_ns = raft._election.heard_ns
    began_ns = process.iteration_began_ns
    lease_ns = raft._replica.settings.leader_lease_ns
    if heard_ns < began_ns and now_ns - began_ns < ITERATION_MAX_NS and now_ns - heard_ns < lease_ns:
        raise Violation(
            "no pre-vote against a living leader",
            f"{process.name} heard {raft.leader} {(now_ns - heard_ns) // MS} ms ago",
        )
