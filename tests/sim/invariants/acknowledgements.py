"""Checks votes, barriers and follower commits against the messages that members really sent.

These checks catch a bug at its first step, because its visible consequences are rare and come late.
"""

from collections.abc import Sequence

from tests.sim.quorum import majority
from tests.sim.world import Violation
from ticketing.server.raft.core import Raft
from ticketing.server.raft.leader import LeaderState
from ticketing.server.raft.messages import AppendRefusal, AppendReply, VoteAnswer, VoteRequest
from ticketing.server.raft.output import Output
from ticketing.server.raft.types import Configuration, Member


class Acknowledged:
    """One member's acknowledgements, by term."""

    __slots__ = ("matches", "rounds")

    def __init__(self) -> None:
        self.rounds: dict[int, int] = {}
        """The newest acknowledged round."""
        self.matches: dict[int, int] = {}
        """The highest acknowledged index."""


class BarrierRounds:
    """The barriers of one leader term."""

    __slots__ = ("before", "begun", "lead", "round")

    def __init__(self, lead: LeaderState, begun: int) -> None:
        self.lead = lead
        self.begun = begun
        """The member's barrier count at the end of its last iteration."""
        self.round = 0
        """The newest round at that time."""
        self.before: dict[int, int] = {}
        """By barrier id: the newest round before the iteration that began the barrier."""


class Acknowledgements:
    """The votes and acknowledgements of all members in all domains."""

    def __init__(self) -> None:
        self._acked: dict[Member, Acknowledged] = {}
        self._barrier_rounds: dict[Raft, BarrierRounds] = {}
        self._voted: dict[tuple[Raft, int], Member] = {}
        """The vote of each (member, term), either granted or implied by campaigning."""

    def answered_round(self, member: Member, term: int) -> int:
        """Return the newest round that the member has acknowledged in this term."""
        acked = self._acked.get(member)
        return 0 if acked is None else acked.rounds.get(term, 0)

    def before_output(self, name: str, raft: Raft, output: Output) -> None:
        """Record the member's outgoing messages, and check the barriers that it reports as passed."""
        for member, message in output.messages:
            if isinstance(message, VoteAnswer):
                if message.granted:
                    self._vote(name, raft, message.term, member)
            elif isinstance(message, VoteRequest):
                self._vote(name, raft, message.term, raft.me)
            elif isinstance(message, AppendReply | AppendRefusal):
                acked = self._acked.get(raft.me)
                if acked is None:
                    acked = self._acked[raft.me] = Acknowledged()
                term = message.term
                acked.rounds[term] = max(acked.rounds.get(term, 0), message.round)
                if isinstance(message, AppendReply):
                    acked.matches[term] = max(acked.matches.get(term, 0), message.match)
        if output.barriers:
            self._check_barriers(name, raft, output.barriers)

    def _vote(self, name: str, voter: Raft, term: int, candidate: Member) -> None:
        """A member votes once per term, even within one iteration (thesis 3.4)."""
        former = self._voted.setdefault((voter, term), candidate)
        if former != candidate:
            raise Violation("one vote a term", f"{name} votes for {former} and {candidate} in {term}")

    def _check_barriers(self, name: str, raft: Raft, passed: Sequence[int]) -> None:
        """A majority must have acknowledged a round that began after the barrier (thesis 6.4)."""
        lead = raft._election.leader_state
        rounds = self._barrier_rounds.get(raft)
        assert lead is not None
        for barrier in passed:
            # The default covers a barrier begun in this iteration, which no member can have acknowledged.
            before = lead.replication.round
            if rounds is not None and rounds.lead is lead:
                before = rounds.before.pop(barrier, before)
            configurations = (raft.configuration, raft.committed_configuration)
            if not any(self._majority_after(raft, configuration, before) for configuration in configurations):
                raise Violation(
                    "no barrier without a majority", f"{name}: barrier {barrier}, begun after round {before}"
                )

    def _majority_after(self, raft: Raft, configuration: Configuration, round_: int) -> bool:
        me, term = raft.me, raft.term
        return majority(lambda voter: voter == me or self.answered_round(voter, term) > round_, configuration)

    def after_leader_iteration(self, raft: Raft, lead: LeaderState) -> None:
        """Record the round that preceded each new barrier."""
        rounds, begun = self._barrier_rounds.get(raft), raft._barriers_begun
        if rounds is None or rounds.lead is not lead:
            rounds = self._barrier_rounds[raft] = BarrierRounds(lead, begun)
        elif rounds.begun != begun:
            for barrier in range(rounds.begun + 1, begun + 1):
                rounds.before[barrier] = rounds.round
            rounds.begun = begun
        rounds.round = lead.replication.round

    def check_commit(self, name: str, raft: Raft, leader_commit: int) -> None:
        """A follower commits only entries that it has matched with its leader (thesis 3.5, receiver rule 5).

        Call this when the commit index rose during an iteration in which the term did not change.

        Entries from a PreVote refusal also commit the configuration before the newest. A leader must have done so.
        """
        if raft.commit_index == raft._replica.configurations.previous_index <= leader_commit:
            return
        acked = self._acked.get(raft.me)
        matched = 0 if acked is None else acked.matches.get(raft.term, 0)
        if raft.commit_index > max(matched, raft._replica.log.base_index):
            raise Violation(
                "commit only matched entries",
                f"{name} commits {raft.commit_index}, but its log matches only up to {matched}",
            )
