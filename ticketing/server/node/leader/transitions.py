"""Follow Raft's role: start, pause, end and transfer this node's leadership."""

from collections.abc import Callable

from ticketing.common.units import SECOND
from ticketing.protocol.releases import FINISHED, WEIGHTS
from ticketing.protocol.reports.audit import UNFIT, Code
from ticketing.protocol.reports.models import AuditAction
from ticketing.server.locks.manager.manager import LockManager
from ticketing.server.locks.manager.session import ManagerSession
from ticketing.server.locks.manager.stats import LockStats
from ticketing.server.node.bootstrap.journal import LeaseJournal
from ticketing.server.node.bootstrap.records import DomainRecords
from ticketing.server.node.clients import Clients
from ticketing.server.node.clock.gate import ClockGate, read_together
from ticketing.server.node.leader.covers import CoverIssuer
from ticketing.server.node.leader.state import ServingLeader, settled_gate
from ticketing.server.node.leader.summaries import QueueSummary, ReceivedSummary, SummarySender
from ticketing.server.node.membership.coordinator import Coordinator
from ticketing.server.node.membership.fitness import Unfit, choose_handover
from ticketing.server.node.membership.fitness_survey import FitnessSurvey
from ticketing.server.node.membership.stop_approval import PendingStops
from ticketing.server.node.membership.voter_faults import VoterFaults
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.node.snapshots.manager import SnapshotManager
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import Role
from ticketing.server.raft.types import Configuration, Member

_LEADER = Role.LEADER

TRANSFER_RETRY_NS = 2 * SECOND
STEP_DOWN_SLICE = 2_000
"""Keys and waiters handled in the iteration that ends a leader's term. The rest follow in slices."""


class Leadership:
    """Owns the leader-only state, and tells client sessions who leads."""

    def __init__(
        self,
        local: LocalProcess,
        shell: Shell,
        clients: Clients,
        peers: Peers,
        clock: ClockGate,
        snapshots: SnapshotManager,
        stops: PendingStops,
        faults: VoterFaults,
        survey: FitnessSurvey,
        journal: LeaseJournal,
        records: DomainRecords,
        send_probes: Callable[[], None],
    ) -> None:
        self._local, self._shell = local, shell
        self._clients = clients
        self._peers = peers
        self._clock = clock
        self._snapshots = snapshots
        self._stops = stops
        self._faults = faults
        self._survey = survey
        self._journal = journal
        self._records = records
        self._send_probes = send_probes
        self.leader: ServingLeader | None = None
        self.coordinator: Coordinator | None = None
        """Set together with `leader`, except on a standalone node."""
        self.covers: CoverIssuer | None = None
        """Set together with `leader`, if this process keeps covers."""
        self.summaries: SummarySender | None = None
        """Set once `leader` has begun to serve."""
        self._inherited = ReceivedSummary()
        self.stats = LockStats()
        """Accumulated over all terms in which this process was leader."""
        self.closing: list[tuple[LockManager, list[ManagerSession]]] = []
        """Lock managers of past terms that are still refusing their waiters, each with sessions to close then."""
        self._started_ns = self._next_transfer_ns = shell.elapsed_ns()
        self.synced_term = -1
        """The applied term at the last `sync`, or -1 during a transition, which needs a `sync` in every iteration.

        A role change, a stall and housekeeping call `sync` in any case.
        """

    @property
    def serving(self) -> ServingLeader | None:
        """The leader state, if this node handles lock requests now."""
        return self.leader if self.leader is not None and self.leader.serving else None

    def members_changed(self) -> None:
        """Force the next `sync`, because the leader's address may have changed."""
        self.synced_term = -1

    def apply_cluster_version(self) -> None:
        """Let this term's leader, if there is one, use the commands and formats of the version in force."""
        if self.leader is not None:
            self.leader.lock_manager.weights_allowed = self._local.cluster_version >= WEIGHTS
            self.leader.lock_manager.pools_allowed = self._local.cluster_version >= FINISHED
            self.leader.compact_entries = self._local.cluster_version >= FINISHED

    def apply_controls(self) -> None:
        """Give this term's lock manager, if there is one, the operator's controls."""
        if self.leader is not None:
            self.leader.lock_manager.set_controls(self._local.controls.controls)
            self.leader.due_ns = 0

    def sync(self, member: MemberState, now_ns: int) -> bool:
        """Match the leader state and the sessions to Raft's role. Return whether deferred requests remain."""
        clients, raft, state = self._clients, member.raft, member.state
        if self.leader is not None and not raft.leads(self.leader.term):
            self.step_down(member, now_ns)
        if raft.role is _LEADER and self.leader is None:
            self._begin_term(member, now_ns)
        leader, deferred = self.leader, False
        quarantined = state.quarantine_left_ns(now_ns) > 0
        ready = state.applied_term == raft.term and not quarantined and not self.closing
        if leader is not None:
            leader.update_budget()
            ready = ready and raft.confirmed
            if ready and leader.token_raise.pending and self._raising_tokens(leader):
                ready = False
            if self.covers is not None:
                self.covers.step(now_ns)
                ready = ready and (leader.serving or not self.covers.starting)
            # A recheck takes one round trip, so the sessions are not told that the leader pauses for it.
            serves = ready and not self._awaits_clocks(raft, now_ns)
            if serves and not leader.serving:
                self._open(member, leader, now_ns)
                leader.serve(*read_together(self._shell.elapsed_ns, self._shell.wall_ns))
                raft.send_heartbeat()  # Followers name this leader once they learn of its first commit.
                clients.requests.serve()
                deferred = clients.requests.drain()
                self._shell.log("info", "serving", term=raft.term, keys=len(state.table.held))
            elif leader.serving and not serves:
                if ready:
                    leader.propose(now_ns)  # Decided grants must not outlive the gate that allowed them.
                leader.pause()
                clients.requests.defer()
            elif quarantined:
                clients.requests.redirect()
        if self.summaries is not None:
            self.summaries.tick(now_ns)
        mute = leader is not None and not raft.confirmed
        if mute or clients.output.mute:
            # Another node may have led in the meantime, so recheck buffered grants before sending them.
            clients.output.verify_grants_against = state.table.held
        clients.output.mute = mute
        address = _leader_address(member)
        clients.requests.redirect_address = address if raft.leader != raft.me else None
        if self._local.settings.standalone:
            ready = not quarantined  # Clients have no other node to try, and this one defers their requests.
        clients.announce(address if ready else None)
        settled = not self.closing and (leader is None or leader.serving)
        self.synced_term = state.applied_term if settled else -1
        return deferred

    def recheck_clocks(self, now_ns: int, wall_ns: int) -> None:
        """If a step of this leader's wall clock has closed the gate, measure again, and defer requests meanwhile."""
        if self._local.member is not None and self._clock.recheck(now_ns, wall_ns):
            self._send_probes()
            self.sync(self._local.member, now_ns)

    def _awaits_clocks(self, raft: Raft, now_ns: int) -> bool:
        if not self._clock.rechecking(now_ns):
            return False
        return (
            settled_gate(self._clock, raft, *read_together(self._shell.elapsed_ns, self._shell.wall_ns))
            is None
        )

    def _raising_tokens(self, leader: ServingLeader) -> bool:
        """Return whether requests should wait for the raise, which takes one commit and one write.

        With a wrong clock or a failed disk the leader serves instead, and its gate holds back only the grants.
        """
        now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
        if leader.serving:
            leader.propose(now_ns)  # Commands that were already decided must not wait through a pause.
        agree = leader.clocks_agree(now_ns, wall_ns)
        under_way = leader.token_raise.step(now_ns, wall_ns, clocks_agree=agree)
        leader.update_budget()
        return under_way and not self._shell.disk_fault() and not self._journal.majority_overdue

    def _begin_term(self, member: MemberState, now_ns: int) -> None:
        settings, clients = self._local.settings, self._clients
        self.leader = ServingLeader(
            member, self._clock, self._records, settings, self.stats, clients.output.dirty
        )
        self.apply_cluster_version()
        self.apply_controls()
        clients.sessions.term_manager = self.leader.lock_manager
        clients.requests.defer()
        token_raise = self.leader.token_raise
        if settings.recover_with_majority:
            self.covers = CoverIssuer(member, self._peers, self._journal, self._records, token_raise, now_ns)
        if not settings.standalone:
            clients.announce(None)
            self.coordinator = Coordinator(
                member,
                self._local,
                self._shell,
                self._peers,
                self._snapshots,
                self._stops,
                self._faults,
                lambda: self._survey.of_peers(member.raft.configuration.voters),
                now_ns,
            )
        self._shell.log("info", "leading", message="Elected leader.", term=member.raft.term)

    def _open(self, member: MemberState, leader: ServingLeader, now_ns: int) -> None:
        """Open the lock manager with what is known of the previous leader's queues, unless it is open."""
        if self.summaries is None:
            manager, inherited = leader.lock_manager, self._inherited
            exact = inherited.is_exact(member, now_ns)
            manager.open(now_ns, member.raft.leader_heard_ns, inherited.queues(member), exact=exact)
            manager.pauses.await_reconnects(inherited.take_saved(member), now_ns)
            if member.recovered_ns:
                manager.pauses.await_lost_queues(self._started_ns, member.recovered_ns)
            self.summaries = SummarySender(self._peers, leader, member.state.domain.domain_id)

    def awaited_keys(self, member: MemberState) -> tuple[bytes, ...]:
        """Return the keys that have waiters, as far as this node knows."""
        if self.leader is not None and self.summaries is not None:
            return tuple(self.leader.lock_manager.awaited.queues())
        return self._inherited.keys_to_save(member)

    def resumed(self, member: MemberState, awaited_keys: tuple[bytes, ...]) -> None:
        """Take the keys that had waiters when the previous process stopped."""
        self._inherited.restore(member, awaited_keys)

    def summary_received(self, summary: QueueSummary, now_ns: int) -> None:
        """Store a leader's summary. Its last one can arrive after this node has begun to serve."""
        member, inherited = self._local.member, self._inherited
        if member is not None:
            inherited.receive(member, summary)
            if summary.tokens_current and summary.domain_id == member.state.domain.domain_id:
                member.token_floor = 0  # One raise for each outage is enough.
            if self.leader is not None and inherited.is_exact(member, now_ns):
                self.leader.lock_manager.pauses.expect(inherited.queues(member), now_ns)
                self.leader.due_ns = 0

    def step_down_if_deposed(self, member: MemberState, now_ns: int) -> None:
        """Step down at once, so that a deposed leader decides nothing in the rest of this iteration."""
        if self.leader is not None and not member.raft.leads(self.leader.term):
            self.sync(member, now_ns)

    def step_down(self, member: MemberState, now_ns: int) -> None:
        """Drop the leader state, if any, and start refusing the requests that were never proposed."""
        if self.leader is None:
            return
        manager, clients = self.leader.lock_manager, self._clients
        if self.summaries is not None:
            self.summaries.send_last(now_ns)
            self._inherited.stepped_down(member, tuple(manager.awaited.keys))
        self.leader = self.coordinator = self.summaries = self.covers = None
        self._local.active_ns = self._shell.elapsed_ns()
        self.synced_term = -1
        unconfirmed = clients.output.take_grants() if clients.output.mute else []
        clients.output.mute = False
        clients.requests.redirect_address = _leader_address(member)
        clients.announce(None)
        manager.step_down(now_ns, STEP_DOWN_SLICE)
        clients.sessions.term_manager = None
        clients.requests.redirect()
        self.closing.append((manager, [*unconfirmed]))
        self._close_finished()
        self._snapshots.stop_sending()
        self._shell.log(
            "info", "not leading any more", message="No longer the leader.", term=member.raft.term
        )

    def continue_closing(self, now_ns: int) -> None:
        """Refuse the next slice of a past term's waiters."""
        self.closing[0][0].run_due(now_ns)
        self._close_finished()
        if not self.closing and self._local.member is not None:
            self.sync(self._local.member, now_ns)

    def _close_finished(self) -> None:
        """Close sessions with unanswerable requests last, so that their other requests get a response."""
        while self.closing and not self.closing[0][0].more:
            manager, unconfirmed = self.closing.pop(0)
            for session in (*manager.stranded, *unconfirmed):
                self._clients.requests.move(session)  # type: ignore[arg-type]

    def coordinate(self, now_ns: int) -> None:
        """Advance membership changes if this node leads."""
        if self.leader is None or self.coordinator is None:
            return
        transfer = self.coordinator.step(now_ns, self._may_propose)
        if transfer is not None:
            refused = self.transfer_to(transfer.target, now_ns)
            self._shell.log("audit", transfer.audit.event, refused=refused, action=transfer.audit.action)

    def _may_propose(self, configuration: Configuration, now_ns: int) -> bool:
        if configuration.joint and not self._journal.members_are_stored():
            return False
        return self.covers is None or self.covers.allows(configuration, now_ns)

    def transfer_if_unfit(self, raft: Raft, now_ns: int) -> None:
        """Transfer leadership if this leader has a fault, and another voter is strictly fitter."""
        gate_closed = self.serving is not None and not self.serving.lock_manager.gate_open
        own = self._survey.observe_own(gate_closed=gate_closed)
        if self.coordinator is None or own.flawless or now_ns < self._next_transfer_ns:
            return
        now_ns = self._shell.elapsed_ns()
        view = self.coordinator.view()
        better_clocks = self._survey.better_clocks(raft) if own.clock_fails else ()
        handover = choose_handover(own, view.rated_successors(now_ns), better_clocks)
        if handover is None:
            return
        self._next_transfer_ns = now_ns + TRANSFER_RETRY_NS
        refused = self.transfer_to(handover.successor, now_ns)
        for_clock = handover.cause is Unfit.CLOCK
        self._shell.log(
            "audit",
            "own clock outside: giving the lead away" if for_clock else "transferring leadership",
            message=f"This node {UNFIT[handover.cause]}. Transferring leadership.",
            to=view.name_of(handover.successor),
            refused=refused,
            action=AuditAction(Code.HANDOVER, cause=handover.cause.value),
        )

    def transfer(self, now_ns: int, name: str | None = None) -> str | None:
        """Transfer leadership to the named node, or to the best successor. Return a reason code on failure."""
        if self.coordinator is not None:
            view = self.coordinator.view()
            for target in view.successors(now_ns):
                if name in (None, view.name_of(target)):
                    return self.transfer_to(target, now_ns)
        return "no_other_voter" if name is None else "no_such_voter"

    def transfer_to(self, target: Member, now_ns: int) -> str | None:
        """Start a transfer to a voter. Return a reason code if Raft refuses."""
        leader = self.leader
        if leader is None:
            return "not_leader"
        if leader.serving:
            leader.propose(now_ns)  # Raft accepts no proposals during the transfer.
        refused = leader.raft.transfer(target, now_ns)
        leader.update_budget()
        if leader.serving:
            # After a refusal the iteration continues, possibly long after `now_ns`, so read both clocks again.
            leader.begin_iteration(*read_together(self._shell.elapsed_ns, self._shell.wall_ns))
        return refused


def _leader_address(member: MemberState) -> str | None:
    record = member.leader_record
    return None if record is None else record.client
