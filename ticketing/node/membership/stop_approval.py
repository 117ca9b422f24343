"""Stopping without ending the domain (spec 9, Stopping): the leader gives leave, a process that stops asks
for it.

State is in memory, so a voter that stops is a voter lost until its place is filled again. The leader
therefore counts it as lost from the moment of its leave, and lets nobody go whose going would leave less
than a majority living.

A leave holds in the term in which it was given, and only while its receiver still follows that term: a
later leader knows nothing of it, but sees whoever left by then as silent, and a new leader gives none in
its first second.
"""

from __future__ import annotations

from typing import NamedTuple

from ticketing.node.membership.liveness import ClusterFacts
from ticketing.node.membership.messages import LONG_TEXT_MAX, LeaveAnswer, LeaveAsk
from ticketing.raft.types import Member
from ticketing.units import MS, SECOND

FIRST_SECOND_NS = 1 * SECOND
ASK_EVERY_NS = 500 * MS
GIVE_LEAD_EVERY_NS = 1 * SECOND
LEADER_STOPS = "the leader is stopping itself"
STAYED_NS = 5 * SECOND
"""Whoever has its leave ends at once. One that was asked something so much later, and answers, has not got it or has
decided to stay.
"""


class Leaves:
    """The leader's side; made when a lead begins, dropped when it ends."""

    def __init__(self) -> None:
        self._given: dict[Member, int] = {}
        """When they were given leave last, elapsed clock."""

    def lives(self, member: Member, answered_ns: int) -> None:
        """A voter has answered what it was asked at that time: its leave is void where that was long after it."""
        given_ns = self._given.get(member)
        if given_ns is not None and answered_ns - given_ns > STAYED_NS:
            del self._given[member]

    def given(self, voters: tuple[Member, ...]) -> tuple[Member, ...]:
        """Those that were given leave and whose places are not filled again; `voters` are those in force,
        of both halves where joint.

        They go into `ClusterFacts.leaving`, so that nobody counts them as living any more.
        """
        for member in [member for member in self._given if member not in voters]:
            del self._given[member]
        return tuple(self._given)

    def ask(
        self, ask: LeaveAsk, facts: ClusterFacts, busy: str | None, term: int, now_ns: int
    ) -> LeaveAnswer:
        """A process asks; `busy` is what `Replacement.keeps_from_leave` says, `term` the leader's.

        Each time it is judged anew, since its answer may have been lost and others have died meanwhile. Whoever was
        given leave once counts as leaving all the same: the former answer may still come. So does whoever is only
        told to wait for another's snapshot: nobody may take its turn, since it stops in the end.
        """
        member = Member(ask.node_id, ask.incarnation)
        refusal = self.refusal(member, facts, busy, now_ns)
        if ask.term != term:
            refusal = "it asked in another term"
        if refusal is None and facts.configuration.is_voter(member):
            self._given[member] = now_ns
            refusal = self._delays(member, facts, now_ns)
        return LeaveAnswer(ask.node_id, ask.incarnation, term, (refusal or "")[:LONG_TEXT_MAX])

    def refusal(self, member: Member, facts: ClusterFacts, busy: str | None, now_ns: int) -> str | None:
        """Why it is not this member's turn to stop, None if it is. Gives nothing."""
        if not facts.configuration.is_voter(member):
            return self._leaves_open(member, facts)
        if member == facts.me:
            return "it leads: the lead is given away first"
        return self._keeps(member, facts, busy, now_ns)

    def could_stop(self, member: Member, facts: ClusterFacts, busy: str | None, now_ns: int) -> str | None:
        """As `ask`, but gives nothing; that it leads keeps nobody, the lead is given away first."""
        if not facts.configuration.is_voter(member):
            return self._leaves_open(member, facts)
        return self._keeps(member, facts, busy, now_ns) or self._delays(member, facts, now_ns)

    @staticmethod
    def _delays(member: Member, facts: ClusterFacts, now_ns: int) -> str | None:
        """Why a voter that may go had better wait: a majority would live, but could commit nothing for a while.

        Not where another one waits behind it, whose time runs out meanwhile: the domain weighs more than a pause.
        """
        voters = facts.configuration.voters
        left = [voter for voter in voters if voter != member and facts.living(voter, now_ns)]
        behind = [voter for voter in left if voter != facts.me and facts.peers[voter].needs_snapshot]
        if len(left) - len(behind) > len(voters) // 2 or any(voter in facts.stopping for voter in left):
            return None
        return f"{facts.place_of(behind[0])} needs a snapshot first: nothing could be granted until it has it"

    @staticmethod
    def _leaves_open(member: Member, facts: ClusterFacts) -> str | None:
        """Whoever the newest configuration leaves out may be needed until that is committed: were the leader lost, the
        others would go on under the one before.
        """
        if facts.committed or member in facts.configuration.learners:
            return None
        return "a change of members is being committed"

    def _keeps(self, member: Member, facts: ClusterFacts, busy: str | None, now_ns: int) -> str | None:
        configuration = facts.configuration
        if not facts.ready or now_ns - facts.since_ns < FIRST_SECOND_NS:
            return "the leader has just begun and gives no leave in its first second"
        if busy is not None:
            return f"one change at a time: {busy}"
        return self._too_few(member, configuration.voters, facts, now_ns) or self._too_few(
            member, configuration.outgoing, facts, now_ns
        )

    @staticmethod
    def _too_few(member: Member, voters: tuple[Member, ...], facts: ClusterFacts, now_ns: int) -> str | None:
        if not voters:
            return None
        left = [voter for voter in voters if voter != member and facts.living(voter, now_ns)]
        needed = len(voters) // 2 + 1
        if len(left) >= needed:
            return None
        lost = [facts.place_of(voter) for voter in voters if voter != member and voter not in left]
        return (
            f"{len(left)} of {len(voters)} voters would be left living and {needed} are needed"
            f" (not living, or leaving: {', '.join(lost) or 'none'})"
        )


class GiveLeadAway(NamedTuple):
    """Transfer the lead to whoever is fit."""


class AskLeave(NamedTuple):
    """Send this to the leader."""

    leader: Member
    message: LeaveAsk


class StayOn(NamedTuple):
    """No leave was given: the process goes on as if nothing had been asked."""

    reason: str


class StopNow(NamedTuple):
    """Stop the process."""

    reason: str
    warning: bool
    """Without leave: this may have ended the domain."""


class Leaving:
    """A stopping process's side, from the first signal on. The node goes on voting and replicating
    meanwhile.
    """

    def __init__(self, now_ns: int, stop_wait_ns: int, *, stays: bool = False) -> None:
        """`stays`: where no leave is given in time, the process stays, instead of stopping without."""
        self.until_ns = now_ns + stop_wait_ns
        """When it stops, or stays, whatever has been said."""
        self.stays = stays
        self._asked: Member | None = None
        self._ask_ns = now_ns
        self._give_ns = now_ns
        self._leave = ""
        self.waiting_for = "the leader's leave"
        """Why it has not stopped yet, for status and log."""

    def step(
        self,
        now_ns: int,
        *,
        me: Member,
        voter: bool,
        leading: bool,
        leader: Member | None,
        term: int,
        leader_stops: bool = False,
    ) -> GiveLeadAway | AskLeave | StopNow | StayOn | None:
        """What to do now; to be called at every tick. `voter`: in the newest configuration, either half, or in the
        newest that is committed. `leader_stops`: see `answered`.
        """
        if not voter:
            return StopNow("it is no voter: nobody's leave is needed", warning=False)
        if self._leave:
            return StopNow(self._leave, warning=False)
        if now_ns >= self.until_ns:
            if self.stays:
                return StayOn(self.waiting_for)
            return StopNow(
                f"stopped without leave, which may have ended the domain: {self.waiting_for}", warning=True
            )
        if leading:
            self.waiting_for = "no other voter has taken the lead yet"
            if now_ns < self._give_ns:
                return None
            self._give_ns = now_ns + GIVE_LEAD_EVERY_NS
            return GiveLeadAway()
        if leader is None:
            self.waiting_for = "no leader is known that could give leave"
            return None
        if self.stays and leader_stops:
            # A leave that is asked for and not taken would keep those waiting who have to stop.
            self.waiting_for = LEADER_STOPS
            return None
        if leader == self._asked and now_ns < self._ask_ns:
            return None
        if self.stays and now_ns >= self.until_ns - ASK_EVERY_NS:
            return None  # a leave that comes after all would count this process as lost for nothing
        self._asked = leader
        self._ask_ns = now_ns + ASK_EVERY_NS
        return AskLeave(leader, LeaveAsk(me.node_id, me.incarnation, term))

    def answered(
        self,
        answer: LeaveAnswer,
        sender: Member,
        *,
        me: Member,
        leader: Member | None,
        term: int,
        sender_stops: bool = False,
    ) -> None:
        """The leader's answer; counts only from whom this process follows now, in the term that it follows.

        `sender_stops`: it has said lately that it wants to stop itself. It may have counted itself as living all the
        same, to let those go first who would stop anyway: who can stay takes no such leave.
        """
        if sender != leader or answer.term != term or (answer.node_id, answer.incarnation) != me:
            return
        if answer.refusal:
            self.waiting_for = answer.refusal
        elif self.stays and sender_stops:
            self.waiting_for = LEADER_STOPS
        else:
            self._leave = f"leave was given by {sender}"
