"""A network that counts the departures from the thesis as they happen, and checks the rules of shared entries."""

from collections import Counter
from enum import StrEnum

from tests.server.raft.network import Network
from tests.support.violation import Violation
from ticketing.server.raft.election import Role
from ticketing.server.raft.messages import PreVoteAnswer, PreVoteRequest, TimeoutNow, VoteAnswer
from ticketing.server.raft.quorum import EVERYTHING
from ticketing.server.raft.types import InvalidMessageError


class Reached(StrEnum):
    """A search fails unless each of these has happened."""

    RESUME = "a member resumes"
    BLANK = "a blank process installs a snapshot"
    SNAPSHOT = "a snapshot replaces compacted entries"
    REASSIGNED = "a sender's node id has an uncommitted rival"
    NON_VOTER_VOTES = "a non-voter votes"
    NON_VOTER_LEADS = "a non-voter is elected"
    MISSED_PROMOTION = "a tail brings a promotion"
    TAIL_APPENDS = "a tail appends"
    TAIL_TRUNCATES = "a tail truncates"
    TAIL_TOO_OLD = "a tail is too old to truncate"
    TAIL_COMMITS = "a tail commits a configuration"
    HUB = "a majority commits through one member"
    TRANSFER = "a leader transfers leadership"
    RETIREMENT = "a removed leader transfers leadership"
    BARRIER = "a round completes a barrier"
    PRE_VOTE = "a PreVote carries the real term"
    EARLY_ELECTION = "a refused connection starts an election"
    STALL = "a leader outlasts a stall"
    AGE = "an entry arrives with an age"
    IMPOSSIBLE = "an impossible message is refused"
    BATCH = "an entry waits for a batch"
    LATE_APPLY = "a follower delays applying"
    INSTEAD = "a voter campaigns instead of a lagging one"


class ObservedNetwork(Network):
    def __init__(self, *arguments):
        self.reached = Counter()
        super().__init__(*arguments)

    def _step(self, process, sender, message):
        raft, reached = process.raft, self.reached
        role, deadline_ns = raft.role, raft._election.deadline_ns
        if raft._replica.configurations.incarnations.get(sender.node_id) not in (None, sender.incarnation):
            reached[Reached.REASSIGNED] += 1
        try:
            if type(message) is PreVoteAnswer and message.tail:
                self._step_tail(process, sender, message)
            else:
                super()._step(process, sender, message)
        except InvalidMessageError as error:
            raise AssertionError(f"a correct member's message is refused: {error}") from error
        assert not raft.refused_incarnations, f"{raft.me} takes {sender} for another incarnation"
        if type(message) is PreVoteRequest:
            reached[Reached.PRE_VOTE] += 1
            reached[Reached.INSTEAD] += raft._election.deadline_ns < deadline_ns
        elif role is not raft.role is Role.LEADER:
            reached[Reached.NON_VOTER_LEADS] += not raft.configuration.is_voter(raft.me)
        elif entries := getattr(message, "entries", None):
            reached[Reached.AGE] += entries[0].age_us > 0
            reached[Reached.LATE_APPLY] += raft.applied_index < raft.commit_index

    def _step_tail(self, process, sender, message):
        raft, log, tail, reached = process.raft, process.raft._replica.log, message.tail, self.reached
        term, index, commit = raft.last_term, raft.last_index, raft.commit_index
        voted = raft.configuration.is_voter(raft.me)
        awaited = raft.role is Role.PRE_CANDIDATE and message.prospective == raft.term + 1
        super()._step(process, sender, message)
        if (raft.last_term, raft.last_index) < (term, index):
            raise Violation("a tail makes no log older", f"{raft.me} had entry {index} of term {term}")
        if (raft.last_term, raft.last_index) != (term, index):
            kept = index < log.base_index or log.contains(index, term)
            reached[Reached.TAIL_APPENDS if kept else Reached.TAIL_TRUNCATES] += 1
        elif awaited and tail.prev_index >= commit and log.contains(tail.prev_index, tail.prev_term):
            reached[Reached.TAIL_TOO_OLD] += not log.contains(tail.prev_index + 1, tail.entries[0].term)
        reached[Reached.TAIL_COMMITS] += raft.commit_index > commit
        reached[Reached.MISSED_PROMOTION] += raft.configuration.is_voter(raft.me) and not voted

    def _install(self, process, snapshot):
        if snapshot.base.index > process.raft.last_index:
            self.reached[Reached.SNAPSHOT if process.raft.last_index else Reached.BLANK] += 1
        super()._install(process, snapshot)

    def _check(self, process, output):
        super()._check(process, output)
        raft, reached = process.raft, self.reached
        if leader_state := raft._election.leader_state:
            reached[Reached.BARRIER] += len(output.barriers)
            reached[Reached.BATCH] += leader_state.replication.batch_due_ns != EVERYTHING
        for _, message in output.messages:
            if type(message) is VoteAnswer and message.granted:
                reached[Reached.NON_VOTER_VOTES] += not raft.configuration.is_voter(raft.me)
            elif type(message) is TimeoutNow:
                reached[Reached.TRANSFER if raft.configuration.is_voter(raft.me) else Reached.RETIREMENT] += 1
