"""Roles, election timers and voting (thesis 3.4, 4.2.3, 6.2, 9.6)."""

from enum import Enum
from typing import Final

from ticketing.common.units import MS
from ticketing.server.raft.leader import LeaderState
from ticketing.server.raft.messages import (
    PreVoteAnswer,
    PreVoteRequest,
    VoteAnswer,
    VoteRequest,
)
from ticketing.server.raft.quorum import Vote, outcome
from ticketing.server.raft.replica import Replica
from ticketing.server.raft.types import Member


class Role(Enum):
    """A member's role in its current term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre_candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


_FOLLOWER: Final = Role.FOLLOWER
_LEADER: Final = Role.LEADER

CAMPAIGN_STAGGER_NS = 5 * MS
"""Long enough for a PreVote and a vote request between the zones of one region."""
FUTILE_CAMPAIGNS = 3
"""A member that has campaigned this often since it last knew a leader may be unable to reach a majority."""


class Election:
    """This member's role, election timer and votes.

    Invariants: `leader_state` exists exactly while the role is LEADER, and `leader` is then this member. A candidate or
    pre-candidate has no leader. The timer runs in every role except LEADER. A member votes once per term.
    """

    __slots__ = (
        "_asked_with",
        "_campaigns",
        "_needed",
        "_replica",
        "_votes",
        "barriers_lost",
        "deadline_ns",
        "heard_ns",
        "heard_term",
        "leader",
        "leader_state",
        "role",
    )

    def __init__(self, replica: Replica, now_ns: int) -> None:
        self._replica = replica
        self.role = Role.FOLLOWER
        self.leader: Member | None = None
        self.leader_state: LeaderState | None = None
        self.barriers_lost: list[int] = []
        self.heard_ns = self.heard_term = 0
        self._votes: dict[Member, bool] = {}
        self._asked_with = (0, 0)
        """The last index and term of our log when the latest campaign began."""
        self._campaigns = 0
        """The campaigns since this member last led or heard a leader."""
        self._needed = False
        """Since we last heard a leader, a candidate has shown an older log, or a promotion that we lack."""
        self.deadline_ns = 0
        self._restart_timer(now_ns)
        if replica.configurations.newest.voters == (replica.me,):
            self.deadline_ns = now_ns  # a sole voter need not wait

    # --- transitions

    def follow(self, term: int, leader: Member, now_ns: int) -> None:
        """Follow a leader whose term is at least ours."""
        replica = self._replica
        if term > replica.term:
            self.enter_term(term, now_ns)
        assert self.role is not _LEADER, f"{replica.me} and {leader} both lead term {term}"
        assert self.leader is None or self.leader == leader, (term, self.leader, leader)
        self.role = _FOLLOWER
        self.leader = leader
        self.heard_ns, self.heard_term = now_ns, term
        self._campaigns, self._needed = 0, False
        self._restart_timer(now_ns)

    def enter_term(self, term: int, now_ns: int) -> None:
        """Move to a higher term, with no known leader."""
        self._replica.raise_term(term)
        self.become_follower(now_ns)

    def become_follower(self, now_ns: int) -> None:
        """Become a follower with no known leader."""
        if self.leader_state is not None:
            self.barriers_lost += self.leader_state.barriers.drop()
            self.leader_state = None
        self.role = Role.FOLLOWER
        self.leader = None
        self._restart_timer(now_ns)

    def forget_leader(self, now_ns: int) -> None:
        """Campaign after a short random wait, because the leader's process has exited."""
        if self.role is not Role.FOLLOWER or self.leader is None:
            return
        self.leader = None
        self.deadline_ns = now_ns + self._replica.draw(0, self._replica.settings.orphan_campaign_max_ns)

    def on_restored(self, term: int, now_ns: int) -> None:
        """Handle an installed snapshot. Any campaign based on the old log is abandoned."""
        self._needed = False
        if term > self._replica.term:
            self.enter_term(term, now_ns)
        elif self.role in (Role.PRE_CANDIDATE, Role.CANDIDATE):
            self.become_follower(now_ns)

    def tick(self, now_ns: int) -> None:
        """Run the leader's timers, or campaign if the election timer has expired."""
        if self.leader_state is not None:
            if not self.leader_state.tick(now_ns):
                self.become_follower(now_ns)
        elif now_ns >= self.deadline_ns:
            if self._may_campaign():
                self._campaign(Role.PRE_CANDIDATE, transfer=False, now_ns=now_ns)
            else:
                self.become_follower(now_ns)

    def shift(self, shift_ns: int, now_ns: int) -> None:
        """Postpone timers after a local stall, which must not count as silence from peers."""
        if self.leader_state is not None:
            self.leader_state.shift(shift_ns, now_ns)
            return
        settings = self._replica.settings
        # Messages handled since the stall may already have reset these, so cap them at fresh values.
        self.deadline_ns = max(
            self.deadline_ns, min(self.deadline_ns + shift_ns, now_ns + settings.election_timeout_max_ns)
        )
        self.heard_ns = min(self.heard_ns + shift_ns, now_ns)

    # --- campaigning

    def _may_campaign(self) -> bool:
        """Return whether this member is a voter, or a non-voter that may be the only one able to win.

        After a crash during a replacement, a process outside the configuration can hold the only up-to-date log,
        or be the only one that reaches both majorities.
        """
        newest = self._replica.configurations.newest
        if newest.is_voter(self._replica.me):
            return True
        return self._needed and bool(newest.voters)

    def _campaign(self, role: Role, *, transfer: bool, now_ns: int) -> None:
        replica = self._replica
        configuration = replica.configurations.newest
        self._restart_timer(now_ns)
        self.leader = None
        self.role = role
        self._campaigns += 1
        # `outcome` counts this vote only if we are a voter.
        self._votes = {replica.me: True}
        log = replica.log
        self._asked_with = (log.last_index, log.last_term)
        request: PreVoteRequest | VoteRequest
        if role is Role.PRE_CANDIDATE:
            request = PreVoteRequest(replica.term, log.last_index, log.last_term)
        else:
            replica.raise_term(replica.term + 1)
            replica.vote = replica.me
            request = VoteRequest(replica.term, log.last_index, log.last_term, transfer)
        for member in configuration.members():
            if member != replica.me and configuration.is_voter(member):
                replica.send(member, request)
        self._count(now_ns)

    def _count(self, now_ns: int) -> None:
        vote = outcome(self._replica.configurations.newest, self._votes)
        if vote is Vote.LOST:
            self.become_follower(now_ns)
        elif vote is Vote.WON:
            if self.role is Role.PRE_CANDIDATE:
                self._campaign(Role.CANDIDATE, transfer=False, now_ns=now_ns)
            else:
                self.role = Role.LEADER
                self._campaigns = 0
                self.leader = self._replica.me
                self.leader_state = LeaderState(self._replica, now_ns)

    def on_timeout_now(self, term: int, now_ns: int) -> None:
        """Campaign for a leadership transfer, skipping PreVote and the leader lease (thesis 3.10)."""
        if term < self._replica.term or self.role is Role.LEADER:
            return
        if term > self._replica.term:
            self.enter_term(term, now_ns)
        if self.role is not Role.CANDIDATE and self._replica.configurations.newest.is_voter(self._replica.me):
            self._campaign(Role.CANDIDATE, transfer=True, now_ns=now_ns)

    def on_pre_vote_answer(self, sender: Member, message: PreVoteAnswer, now_ns: int) -> None:
        """Count a response to the current PreVote."""
        if message.term > self._replica.term:
            self.enter_term(message.term, now_ns)
        elif self.role is Role.PRE_CANDIDATE and message.prospective == self._replica.term + 1:
            log = self._replica.log
            if message.tail is None:
                self._votes[sender] = message.granted
            else:
                # Not counted, because it may belong to an earlier round, and a lost round takes no more entries.
                self._replica.extend(message.tail, now_ns)
            self._count(now_ns)
            if self._asked_with != (log.last_index, log.last_term):
                # Ask again soon, also if a later refusal has lost this round and restarted the timer. Otherwise each
                # message of a long gap would cost an election timeout.
                self._campaign_by(now_ns + CAMPAIGN_STAGGER_NS)

    def on_vote_answer(self, sender: Member, message: VoteAnswer, now_ns: int) -> None:
        """Count a response to the current election."""
        if message.term > self._replica.term:
            self.enter_term(message.term, now_ns)
        elif self.role is Role.CANDIDATE and message.term == self._replica.term:
            self._votes[sender] = message.granted
            self._count(now_ns)

    # --- voting; learners and members outside the configuration also vote when asked

    def on_pre_vote_request(self, sender: Member, message: PreVoteRequest, now_ns: int) -> None:
        """Say whether we would grant the vote, without changing term or vote (thesis 9.6)."""
        replica = self._replica
        granted = message.term >= replica.term and not self._leader_is_alive(now_ns)
        tail = None
        if granted and self._is_behind(message.last_index, message.last_term):
            granted = False
            self._campaign_instead_of(sender, now_ns)
            if self._may_block(sender):
                tail = replica.tail_after(message.last_index, message.last_term, now_ns)
        elif granted and not replica.configurations.newest.is_voter(replica.me):
            # Only voters are asked, so we have missed our promotion. A campaign fetches that entry.
            self._needed = True
        replica.send(sender, PreVoteAnswer(replica.term, message.term + 1, granted, tail))

    def _may_block(self, asker: Member) -> bool:
        """Return whether our newer log may keep out the only members that can reach a majority.

        It cannot if we and the asker are a majority, as two of three voters are.
        """
        newest = self._replica.configurations.newest
        both = {self._replica.me: True, asker: True}
        return self._campaigns >= FUTILE_CAMPAIGNS and outcome(newest, both) is not Vote.WON

    def _campaign_instead_of(self, lagging: Member, now_ns: int) -> None:
        """Campaign soon, because the first member to time out lacks entries, as a batched one usually does.

        Several voters may refuse the same request. They start one after another, so that they do not split the vote.
        """
        me = self._replica.me
        others = [voter for voter in self._replica.configurations.newest.voters if voter != lagging]
        if me in others:
            self._campaign_by(now_ns + (others.index(me) + 1) * CAMPAIGN_STAGGER_NS)

    def _campaign_by(self, deadline_ns: int) -> None:
        """Shorten the election timer, unless that would abandon a request for real votes."""
        if self.role is not Role.CANDIDATE:
            self.deadline_ns = min(self.deadline_ns, deadline_ns)

    def on_vote_request(self, sender: Member, message: VoteRequest, now_ns: int) -> None:
        """Vote for the term's first candidate whose log is at least as up to date as ours (thesis 3.4, 3.6.1)."""
        replica = self._replica
        if message.term < replica.term:
            replica.send(sender, VoteAnswer(replica.term, granted=False))
            return
        if not message.transfer and self._leader_is_alive(now_ns):
            # A member with a live leader does not even adopt the term (thesis 4.2.3).
            replica.send(sender, VoteAnswer(replica.term, granted=False))
            return
        if message.term > replica.term:
            self.enter_term(message.term, now_ns)
        granted = (
            replica.vote == sender or (replica.vote is None and self.leader is None)
        ) and not self._is_behind(message.last_index, message.last_term)
        if granted:
            replica.vote = sender
            self._restart_timer(now_ns)
        replica.send(sender, VoteAnswer(replica.term, granted))

    def _leader_is_alive(self, now_ns: int) -> bool:
        if self.leader_state is not None:
            return True  # until CheckQuorum says otherwise
        return self.leader is not None and now_ns - self.heard_ns < self._replica.settings.leader_lease_ns

    def _is_behind(self, last_index: int, last_term: int) -> bool:
        if not self._replica.is_behind(last_index, last_term):
            return False
        self._needed = True
        return True

    def _restart_timer(self, now_ns: int) -> None:
        settings = self._replica.settings
        self.deadline_ns = now_ns + self._replica.draw(
            settings.election_timeout_min_ns, settings.election_timeout_max_ns
        )
