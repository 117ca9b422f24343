"""Decide when a voter may stop without leaving the domain short of a majority.

A stopped voter is missing until it resumes or a new process replaces it. The leader counts a voter as missing from
the moment of approval, and approves only while a majority would stay alive. That majority must also be able to grant
locks (see `verdict`), unless the request says otherwise.

An approval is valid only in its term. A new leader knows nothing of it, so it approves no stop in its first second.
By then a stopped voter shows as silent.
"""

from typing import NamedTuple

from ticketing.common.units import MS, SECOND
from ticketing.protocol.reports.redundancy import halting_refusal
from ticketing.server.node.membership.liveness import ClusterView
from ticketing.server.node.membership.messages import LONG_TEXT_MAX, IfHalting, StopRequest, StopResponse
from ticketing.server.raft.quorum import majority
from ticketing.server.raft.types import Member

FIRST_SECOND_NS = 1 * SECOND
REQUEST_EVERY_NS = 500 * MS
TRANSFER_EVERY_NS = 1 * SECOND
LEADER_STOPS = "the leader is stopping too"
REQUESTS_MAX = 64
REQUEST_VALID_NS = 3 * SECOND
STAYED_NS = 5 * SECOND
"""An approved voter stops at once. One that still responds this much later has missed the approval or stayed."""


class StopApprovals:
    """The leader's side, for one term."""

    def __init__(self) -> None:
        self._approved: dict[Member, int] = {}
        """The time of each voter's latest approval."""

    def responded(self, member: Member, answered_ns: int) -> None:
        """Void a voter's approval if it has responded to a request sent long afterwards."""
        approved_ns = self._approved.get(member)
        if approved_ns is not None and answered_ns - approved_ns > STAYED_NS:
            del self._approved[member]

    def resumed(self, member: Member) -> None:
        """Void a voter's approval. The process that got it has exited, and the next one knows nothing of it."""
        self._approved.pop(member, None)

    def approved(self, voters: tuple[Member, ...]) -> tuple[Member, ...]:
        """Return the approved members that are still among `voters`, which includes outgoing voters."""
        for member in [member for member in self._approved if member not in voters]:
            del self._approved[member]
        return tuple(self._approved)

    def decide(
        self, request: StopRequest, view: ClusterView, busy: str | None, term: int, now_ns: int
    ) -> StopResponse:
        """Respond to a stop request. `busy` comes from `Replacement.stop_obstacle`, and `term` is the leader's.

        Each repetition is judged again, because other voters may have failed since. A voter that was approved once
        still counts as leaving, because that response may yet arrive. So does one that is only delayed: it will stop
        eventually, so it keeps its position.
        """
        member = Member(request.node_id, request.incarnation)
        refusal = self.refusal(member, view, busy, now_ns)
        if request.term != term:
            refusal = "the request is from another term"
        if refusal is None and request.if_halting == IfHalting.REFUSE:
            refusal = self.halting(member, view, now_ns)
        if refusal is None and view.configuration.is_voter(member):
            self._approved[member] = now_ns
            refusal = self._reason_to_delay(
                member, view, now_ns, to_grant=request.if_halting == IfHalting.DELAY
            )
        return StopResponse(request.node_id, request.incarnation, term, (refusal or "")[:LONG_TEXT_MAX])

    def refusal(self, member: Member, view: ClusterView, busy: str | None, now_ns: int) -> str | None:
        """Return why a member may not stop next, or None. This approves nothing."""
        if not view.configuration.is_voter(member):
            return self._non_voter_obstacle(member, view)
        if member == view.me:
            return "it is the leader and must transfer leadership first"
        return self._obstacle(member, view, busy, now_ns)

    def could_stop(self, member: Member, view: ClusterView, busy: str | None, now_ns: int) -> str | None:
        """Predict `decide` without approving. Being leader is no obstacle, because leadership moves first."""
        if not view.configuration.is_voter(member):
            return self._non_voter_obstacle(member, view)
        return self._obstacle(member, view, busy, now_ns) or self._reason_to_delay(member, view, now_ns)

    @staticmethod
    def halting(member: Member, view: ClusterView, now_ns: int) -> str | None:
        """Return a reason if the majority that remains without a voter could not grant locks."""
        causes = view.halting_causes(member, now_ns) if view.configuration.is_voter(member) else ()
        return halting_refusal(causes) if causes else None

    def _reason_to_delay(
        self, member: Member, view: ClusterView, now_ns: int, *, to_grant: bool = False
    ) -> str | None:
        """Return a reason if the remaining majority needs a snapshot to commit, or with `to_grant` a repair.

        Do not delay if another voter is waiting to stop. Its timeout could end the domain, which is worse than a
        pause.
        """
        voters = view.configuration.voters
        left = [voter for voter in voters if voter != member and view.alive(voter, now_ns)]
        behind = [voter for voter in left if voter != view.me and view.peers[voter].needs_snapshot]
        if any(voter in view.stopping for voter in left):
            return None
        if len(left) - len(behind) >= majority(len(voters)):
            return self.halting(member, view, now_ns) if to_grant else None
        return f"{view.name_of(behind[0])} needs a snapshot first, or grants would pause"

    @staticmethod
    def _non_voter_obstacle(member: Member, view: ClusterView) -> str | None:
        """Keep an outgoing voter until its removal commits. If the leader fails, the old configuration may return."""
        if view.committed or member in view.configuration.learners:
            return None
        return "a membership change is being committed"

    def _obstacle(self, member: Member, view: ClusterView, busy: str | None, now_ns: int) -> str | None:
        configuration = view.configuration
        if not view.ready or now_ns - view.since_ns < FIRST_SECOND_NS:
            return "the leader was just elected; retry in a second"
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
            f"{len(left)} of {len(voters)} voters would remain and {needed} are needed"
            f" (down or stopping: {', '.join(lost) or 'none'})"
        )


class TransferLeadership(NamedTuple):
    """Transfer leadership to the best successor."""


class RequestApproval(NamedTuple):
    """Send this request to the leader."""

    leader: Member
    message: StopRequest


class KeepRunning(NamedTuple):
    """Abandon an optional stop that was not approved."""

    reason: str


class StopNow(NamedTuple):
    """Stop the process."""

    reason: str
    warning: bool
    """The stop was not approved and may have cost the domain its majority."""


class StopAttempt:
    """The stopping process's side. The node keeps voting and replicating until it exits."""

    def __init__(
        self, now_ns: int, stop_wait_ns: int, *, optional: bool = False, may_halt: bool = False
    ) -> None:
        """An `optional` stop is abandoned at the timeout. Any other proceeds without approval.

        With `may_halt`, it is enough that a majority keeps running, even one that cannot grant locks.
        """
        self.if_halting = IfHalting.APPROVE if may_halt else IfHalting.REFUSE if optional else IfHalting.DELAY
        self.until_ns = now_ns + stop_wait_ns
        self.optional = optional
        self._asked: Member | None = None
        self._request_ns = now_ns
        self._transfer_ns = now_ns
        self.approval = ""
        self.waiting_for = "waiting for the leader's approval"
        """Why the process has not stopped yet."""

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
        all_stop: bool = False,
    ) -> TransferLeadership | RequestApproval | StopNow | KeepRunning | None:
        """Return the next action. Call this on every tick.

        `voter` covers both the newest and the committed configuration. For `leader_stops`, see `receive`. `all_stop`
        says that this member will save its state and that no reachable voter stays, so waiting would keep nothing.
        """
        if not voter:
            return StopNow("a non-voter needs no approval to stop", warning=False)
        if self.approval:
            return StopNow(self.approval, warning=False)
        if all_stop:
            return StopNow("all reachable voters are stopping, so none waits for approval", warning=False)
        if now_ns >= self.until_ns:
            if self.optional:
                return KeepRunning(self.waiting_for)
            return StopNow(
                f"Stopped without the leader's approval: {self.waiting_for}. "
                "The cluster may have lost its majority; run `ticketing status`.",
                warning=True,
            )
        if leading:
            self.waiting_for = "no other voter has taken over leadership yet"
            if now_ns < self._transfer_ns:
                return None
            self._transfer_ns = now_ns + TRANSFER_EVERY_NS
            return TransferLeadership()
        if leader is None:
            self.waiting_for = "no leader is reachable"
            return None
        if self.optional and leader_stops:
            # An unused approval would delay the voters that must stop.
            self.waiting_for = LEADER_STOPS
            return None
        if leader == self._asked and now_ns < self._request_ns:
            return None
        if self.optional and now_ns >= self.until_ns - REQUEST_EVERY_NS:
            return None  # A late approval would count this process as lost for nothing.
        self._asked = leader
        self._request_ns = now_ns + REQUEST_EVERY_NS
        return RequestApproval(leader, StopRequest(me.node_id, me.incarnation, term, self.if_halting))

    def receive(
        self,
        response: StopResponse,
        sender: Member,
        *,
        me: Member,
        leader: Member | None,
        term: int,
        sender_stops: bool = False,
        sender_name: str = "the leader",
    ) -> None:
        """Handle a response. It counts only if it is from the current leader and term.

        A leader that is itself stopping (`sender_stops`) may count itself as alive so that mandatory stops can
        proceed. An optional stop must not use such an approval.
        """
        if sender != leader or response.term != term or (response.node_id, response.incarnation) != me:
            return
        if response.refusal:
            self.waiting_for = response.refusal
        elif self.optional and sender_stops:
            self.waiting_for = LEADER_STOPS
        else:
            self.approval = f"stop approved by {sender_name}"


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

    def resumed(self, member: Member) -> None:
        """Drop the request of a member's previous process."""
        self._requested_ns.pop(member, None)

    def wants_to_stop(self, member: Member, now_ns: int) -> bool:
        """Return whether another member has recently asked to stop."""
        return member in self._requested_ns and now_ns - self._requested_ns[member] <= REQUEST_VALID_NS
