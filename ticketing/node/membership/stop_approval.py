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

from ticketing.node.membership.liveness import ClusterView
from ticketing.node.membership.messages import LONG_TEXT_MAX, StopRequest, StopResponse
from ticketing.raft.quorum import majority
from ticketing.raft.types import Member
from ticketing.units import MS, SECOND

FIRST_SECOND_NS = 1 * SECOND
ASK_EVERY_NS = 500 * MS
TRANSFER_EVERY_NS = 1 * SECOND
LEADER_STOPS = "the leader is stopping itself"
REQUESTS_MAX = 64
REQUEST_VALID_NS = 3 * SECOND
STAYED_NS = 5 * SECOND
"""Whoever has its leave ends at once. One that was asked something so much later, and answers, has not got it or has
decided to stay.
"""


class StopApprovals:
    """The leader's side; made when a lead begins, dropped when it ends."""

    def __init__(self) -> None:
        self._approved: dict[Member, int] = {}
        """When they were given leave last, elapsed clock."""

    def responded(self, member: Member, answered_ns: int) -> None:
        """A voter has answered what it was asked at that time: its leave is void where that was long after it."""
        approved_ns = self._approved.get(member)
        if approved_ns is not None and answered_ns - approved_ns > STAYED_NS:
            del self._approved[member]

    def approved(self, voters: tuple[Member, ...]) -> tuple[Member, ...]:
        """Those that were given leave and whose places are not filled again; `voters` are those in force,
        of both halves where joint.

        They go into `ClusterView.leaving`, so that nobody counts them as living any more.
        """
        for member in [member for member in self._approved if member not in voters]:
            del self._approved[member]
        return tuple(self._approved)

    def decide(
        self, request: StopRequest, view: ClusterView, busy: str | None, term: int, now_ns: int
    ) -> StopResponse:
        """A process asks; `busy` is what `Replacement.stop_obstacle` says, `term` the leader's.

        Each time it is judged anew, since its answer may have been lost and others have died meanwhile. Whoever was
        given leave once counts as leaving all the same: the former answer may still come. So does whoever is only
        told to wait for another's snapshot: nobody may take its turn, since it stops in the end.
        """
        member = Member(request.node_id, request.incarnation)
        refusal = self.refusal(member, view, busy, now_ns)
        if request.term != term:
            refusal = "it asked in another term"
        if refusal is None and view.configuration.is_voter(member):
            self._approved[member] = now_ns
            refusal = self._reason_to_delay(member, view, now_ns)
        return StopResponse(request.node_id, request.incarnation, term, (refusal or "")[:LONG_TEXT_MAX])

    def refusal(self, member: Member, view: ClusterView, busy: str | None, now_ns: int) -> str | None:
        """Why it is not this member's turn to stop, None if it is. Gives nothing."""
        if not view.configuration.is_voter(member):
            return self._non_voter_obstacle(member, view)
        if member == view.me:
            return "it leads: the lead is given away first"
        return self._obstacle(member, view, busy, now_ns)

    def could_stop(self, member: Member, view: ClusterView, busy: str | None, now_ns: int) -> str | None:
        """As `request`, but gives nothing; that it leads keeps nobody, the lead is given away first."""
        if not view.configuration.is_voter(member):
            return self._non_voter_obstacle(member, view)
        return self._obstacle(member, view, busy, now_ns) or self._reason_to_delay(member, view, now_ns)

    @staticmethod
    def _reason_to_delay(member: Member, view: ClusterView, now_ns: int) -> str | None:
        """Why a voter that may go had better wait: a majority would live, but could commit nothing for a while.

        Not where another one waits behind it, whose time runs out meanwhile: the domain weighs more than a pause.
        """
        voters = view.configuration.voters
        left = [voter for voter in voters if voter != member and view.alive(voter, now_ns)]
        behind = [voter for voter in left if voter != view.me and view.peers[voter].needs_snapshot]
        if len(left) - len(behind) >= majority(len(voters)) or any(voter in view.stopping for voter in left):
            return None
        return f"{view.name_of(behind[0])} needs a snapshot first: nothing could be granted until it has it"

    @staticmethod
    def _non_voter_obstacle(member: Member, view: ClusterView) -> str | None:
        """Whoever the newest configuration leaves out may be needed until that is committed: were the leader lost, the
        others would go on under the one before.
        """
        if view.committed or member in view.configuration.learners:
            return None
        return "a change of members is being committed"

    def _obstacle(self, member: Member, view: ClusterView, busy: str | None, now_ns: int) -> str | None:
        configuration = view.configuration
        if not view.ready or now_ns - view.since_ns < FIRST_SECOND_NS:
            return "the leader has just begun and gives no leave in its first second"
        if busy is not None:
            return f"one change at a time: {busy}"
        return self._too_few(member, configuration.voters, view, now_ns) or self._too_few(
            member, configuration.outgoing, view, now_ns
        )

    @staticmethod
    def _too_few(member: Member, voters: tuple[Member, ...], view: ClusterView, now_ns: int) -> str | None:
        if not voters:
            return None
        left = [voter for voter in voters if voter != member and view.alive(voter, now_ns)]
        needed = majority(len(voters))
        if len(left) >= needed:
            return None
        lost = [view.name_of(voter) for voter in voters if voter != member and voter not in left]
        return (
            f"{len(left)} of {len(voters)} voters would be left living and {needed} are needed"
            f" (not living, or leaving: {', '.join(lost) or 'none'})"
        )


class TransferLeadership(NamedTuple):
    """Transfer the lead to whoever is fit."""


class RequestApproval(NamedTuple):
    """Send this to the leader."""

    leader: Member
    message: StopRequest


class KeepRunning(NamedTuple):
    """No leave was given: the process goes on as if nothing had been asked."""

    reason: str


class StopNow(NamedTuple):
    """Stop the process."""

    reason: str
    warning: bool
    """Without leave: this may have ended the domain."""


class StopAttempt:
    """A stopping process's side, from the first signal on. The node goes on voting and replicating
    meanwhile.
    """

    def __init__(self, now_ns: int, stop_wait_ns: int, *, optional: bool = False) -> None:
        """`optional`: where no leave is given in time, the process stays, instead of stopping without."""
        self.until_ns = now_ns + stop_wait_ns
        """When it stops, or stays, whatever has been said."""
        self.optional = optional
        self._asked: Member | None = None
        self._request_ns = now_ns
        self._transfer_ns = now_ns
        self._approval = ""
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
    ) -> TransferLeadership | RequestApproval | StopNow | KeepRunning | None:
        """What to do now; to be called at every tick. `voter`: in the newest configuration, either half, or in the
        newest that is committed. `leader_stops`: see `receive`.
        """
        if not voter:
            return StopNow("it is no voter: nobody's leave is needed", warning=False)
        if self._approval:
            return StopNow(self._approval, warning=False)
        if now_ns >= self.until_ns:
            if self.optional:
                return KeepRunning(self.waiting_for)
            return StopNow(
                f"stopped without leave, which may have ended the domain: {self.waiting_for}", warning=True
            )
        if leading:
            self.waiting_for = "no other voter has taken the lead yet"
            if now_ns < self._transfer_ns:
                return None
            self._transfer_ns = now_ns + TRANSFER_EVERY_NS
            return TransferLeadership()
        if leader is None:
            self.waiting_for = "no leader is known that could give leave"
            return None
        if self.optional and leader_stops:
            # A leave that is asked for and not taken would keep those waiting who have to stop.
            self.waiting_for = LEADER_STOPS
            return None
        if leader == self._asked and now_ns < self._request_ns:
            return None
        if self.optional and now_ns >= self.until_ns - ASK_EVERY_NS:
            return None  # a leave that comes after all would count this process as lost for nothing
        self._asked = leader
        self._request_ns = now_ns + ASK_EVERY_NS
        return RequestApproval(leader, StopRequest(me.node_id, me.incarnation, term))

    def receive(
        self,
        response: StopResponse,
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
        if sender != leader or response.term != term or (response.node_id, response.incarnation) != me:
            return
        if response.refusal:
            self.waiting_for = response.refusal
        elif self.optional and sender_stops:
            self.waiting_for = LEADER_STOPS
        else:
            self._approval = f"leave was given by {sender}"


class PendingStops:
    """Tracks which members want to stop, so that none of them is chosen as leader."""

    def __init__(self) -> None:
        self.own: StopAttempt | None = None
        self._requested_ns: dict[Member, int] = {}

    def requested(self, member: Member, now_ns: int) -> None:
        """Note another member's stop request."""
        self._requested_ns[member] = now_ns
        if len(self._requested_ns) > REQUESTS_MAX:
            del self._requested_ns[next(iter(self._requested_ns))]

    def wants_to_stop(self, member: Member, now_ns: int) -> bool:
        """Return whether another member has recently asked to stop."""
        return member in self._requested_ns and now_ns - self._requested_ns[member] <= REQUEST_VALID_NS
