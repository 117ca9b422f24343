"""The leader's membership duties: run replacements and approve stops.

A coordinator lives for one leader term. It builds a fresh `ClusterView` for each decision.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from ticketing.common.units import SECOND
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import AuditAction
from ticketing.server.node.bootstrap.covers import all_keep_covers
from ticketing.server.node.membership.actions import Done, ProposeChange, SendAccepted, Transfer
from ticketing.server.node.membership.fitness import Fitness
from ticketing.server.node.membership.liveness import SILENT_NS, ClusterView, MemberView
from ticketing.server.node.membership.messages import (
    JoinAccepted,
    JoinRequest,
    JoinResponse,
    StopRequest,
    encode,
)
from ticketing.server.node.membership.replacement import Replacement, ReplacementView
from ticketing.server.node.membership.stop_approval import PendingStops, StopApprovals
from ticketing.server.node.membership.voter_faults import VoterFaults
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.node.snapshots.manager import SnapshotManager
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.raft.membership import ChangeRefused
from ticketing.server.raft.progress import Flow
from ticketing.server.raft.types import Configuration, Member

REJOIN_NS = 10 * SECOND
"""The time that a restarted process needs to become a voter, including its wait behind others."""


class Announced(NamedTuple):
    """An operator's replacement whose process has not asked to join yet. It is not replicated."""

    command_id: str
    who: str
    why: str
    since_ms: int
    peer: str = ""
    """The peer address of the new process, if the operator gave one."""


class Coordinator:
    """Executes the decisions of `Replacement` and `StopApprovals`."""

    def __init__(
        self,
        member: MemberState,
        local: LocalProcess,
        shell: Shell,
        peers: Peers,
        snapshots: SnapshotManager,
        stops: PendingStops,
        faults: VoterFaults,
        fitness: Callable[[], Mapping[int, Fitness]],
        now_ns: int,
    ) -> None:
        self._raft, self._state = member.raft, member.state  # A leader never installs a snapshot.
        self._local, self._shell = local, shell
        self._peers = peers
        self._snapshots = snapshots
        self._stops = stops
        self._faults = faults
        self._fitness = fitness
        self._since_ns = now_ns
        self.given_up: set[Member] = set()
        """Members for which Raft no longer retains the log."""
        self.announced: dict[str, Announced] = {}
        """By node name."""
        self.approvals = StopApprovals()
        domain, timeout_ns = member.state.domain, local.settings.raft.election_timeout_max_ns
        self.replacement = Replacement(domain.domain_id, domain.first_token, domain.delta_ns, timeout_ns)

    def view(self) -> ClusterView:
        """Return the current state of all members."""
        raft, now_ns = self._raft, self._shell.elapsed_ns()
        configuration = raft.configuration
        voters = tuple(dict.fromkeys((*configuration.voters, *configuration.outgoing)))
        peers = {member: self._member_view(member) for member in configuration.members() if member != raft.me}
        for member, peer in peers.items():
            self.approvals.responded(member, peer.answered_ns)
        view = ClusterView(
            me=raft.me,
            configuration=configuration,
            configuration_index=raft.configuration_index,
            committed=raft.configuration_index <= self._state.applied_index,
            ready=raft.own_term_committed and raft.confirmed,
            since_ns=self._since_ns,
            commit_index=raft.commit_index,
            members=self._state.members,
            peers=peers,
            nodes=self._local.settings.node_list,
            fitness=self._fitness,
            leaving=self.approvals.approved(voters),
            stopping=tuple(voter for voter in voters if self._stops.wants_to_stop(voter, now_ns)),
            faults=self._faults.current(now_ns),
            covers=all_keep_covers(configuration.members()),
            electable_from=raft.electable_from(),
            committed_configuration=raft.committed_configuration,
            departing=tuple(
                voter
                for voter in raft.committed_configuration.outgoing
                if voter not in voters and self._is_heard(voter, now_ns)
            ),
        )
        if configuration.learners:
            view = view._replace(
                learner_faults=self._faults.current(now_ns, with_learners=True) - view.faults
            )
        # A stopping leader counts as lost once it has a successor or is nearly out of time. If all voters want to
        # stop, it stays and approves one, which can lead when it is back. Otherwise all would time out together.
        attempt = self._stops.own
        if attempt is not None and (attempt.until_ns - now_ns < REJOIN_NS or view.successors(now_ns)):
            return view._replace(leaving=(*view.leaving, raft.me))
        return view

    def _is_heard(self, member: Member, now_ns: int) -> bool:
        heard_ns = self._peers.heard_ns.get(member.incarnation, 0)
        return member == self._raft.me or (
            self._peers.linked(member.incarnation) and now_ns - heard_ns < SILENT_NS
        )

    def _member_view(self, member: Member) -> MemberView:
        progress = self._raft.progress(member)
        assert progress is not None, f"the leader does not track {member}"
        return MemberView(
            linked=self._peers.linked(member.incarnation),
            heard_ns=progress.heard_ns,
            answered_ns=progress.answered_ns,
            match=progress.match,
            given_up=member in self.given_up,
            progress=self._snapshots.progress(member),
            needs_snapshot=progress.state is Flow.SNAPSHOT,
            can_lead=self._peers.is_up(member.incarnation) and not progress.rolled_back,
            generation=self._peers.generation_of(member.incarnation),
        )

    def step(self, now_ns: int, may_propose: Callable[[Configuration, int], bool]) -> Transfer | None:
        """Advance the current replacement or resize. Return a leadership transfer for the caller to start.

        `may_propose` says whether the disks are ready for a configuration, so that no recovery can overlook it.
        """
        raft, members = self._raft, self._state.members
        resizing = members.plan or len(self._local.settings.places) != len(raft.configuration.voters)
        if not resizing and self.replacement.step_idle(
            raft.configuration, members.newest_swap, raft.commit_index, now_ns
        ):
            return None
        action = self.replacement.step(self.view(), now_ns)
        match action:
            case ProposeChange() if may_propose(action.change.configuration, now_ns):
                self.propose(action, now_ns)
            case SendAccepted():
                self._peers.send(action.incarnation, PeerKind.MEMBERSHIP, encode(action.message))
            case Done(witnessed=True):  # Each later leader completes the newest replacement again.
                self._shell.log("audit", action.audit.event, action=action.audit.action)
        return action if isinstance(action, Transfer) else None

    def propose(self, proposal: ProposeChange, now_ns: int) -> str | None:
        """Propose and audit a membership change. Return the reason if Raft refuses it."""
        try:
            self._raft.propose_configuration(proposal.change, now_ns)
        except ChangeRefused as refusal:
            return str(refusal)
        self._shell.log("audit", proposal.audit.event, action=proposal.audit.action)
        return None

    def join_requested(
        self, request: JoinRequest, generation: int, now_ns: int
    ) -> JoinResponse | JoinAccepted:
        """Return the response to a join request from an installation of this generation."""
        known = self.announced.get(request.place)
        announced = "" if known is None else known.command_id
        return self.replacement.join_requested(request, self.view(), now_ns, generation, announced)

    def moves(self) -> dict[str, str]:
        """Return the peer address of each announced replacement that is neither finished nor undone."""
        members = self._state.members
        return {
            name: each.peer
            for name, each in self.announced.items()
            if each.peer and each.command_id not in members.used and each.command_id not in members.undone
        }

    def stop_requested(self, request: StopRequest, now_ns: int) -> None:
        """Respond to a member that wants to stop."""
        view = self.view()
        busy = self.replacement.stop_obstacle(view, now_ns)
        response = self.approvals.decide(request, view, busy, self._raft.term, now_ns)
        if not response.refusal:
            name = view.name_of(Member(request.node_id, request.incarnation))
            self._shell.log(
                "audit",
                f"leave to stop given to {name}",
                message=f"Approved the stop of {name}.",
                action=AuditAction(Code.STOP_APPROVED, name),
            )
        self._peers.send(request.incarnation, PeerKind.LEAVE, encode(response))

    def stop_refusal(self, member: Member, view: ClusterView, now_ns: int) -> str | None:
        """Return why a member could not stop now even if it may halt the grants, without approving anything."""
        return self.approvals.could_stop(member, view, self.replacement.stop_obstacle(view, now_ns), now_ns)

    def replacements(self, now_ns: int) -> list[ReplacementView]:
        """Return the running and the waiting replacements."""
        return self.replacement.views(self.view(), now_ns)
