"""One node, without I/O. This module builds the parts, and handles joining and leaving a domain."""

from collections.abc import Callable
from functools import partial
from random import Random

from ticketing.common.native import mypyc_attr
from ticketing.common.units import MS
from ticketing.protocol.releases import FINISHED
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import AuditAction, LoopStatus, NodeStatus
from ticketing.server.locks.table.table import LockTable
from ticketing.server.node.apply import Applier
from ticketing.server.node.bootstrap.disk_faults import DiskFaults
from ticketing.server.node.bootstrap.driver import BootstrapDriver
from ticketing.server.node.bootstrap.journal import LeaseJournal
from ticketing.server.node.bootstrap.records import DomainRecords
from ticketing.server.node.bootstrap.recovery import Quarantine
from ticketing.server.node.clients import Clients
from ticketing.server.node.clock.gate import ClockGate
from ticketing.server.node.events import EventLog
from ticketing.server.node.incarnation import in_directory, new_incarnation
from ticketing.server.node.iteration import Iteration
from ticketing.server.node.leader.summaries import decode_summary
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.activity import Activity
from ticketing.server.node.management.commands import Commands
from ticketing.server.node.management.control_store import ControlStore
from ticketing.server.node.management.controls import ControlCommands
from ticketing.server.node.management.event_source import EventSource
from ticketing.server.node.management.history import HistoryQueries
from ticketing.server.node.management.history_peers import HistoryPeers
from ticketing.server.node.management.queries import Queries
from ticketing.server.node.management.revocations import Revocations
from ticketing.server.node.management.status import StatusReporter
from ticketing.server.node.membership.address_book import AddressBook
from ticketing.server.node.membership.certificate_reports import CertificateReports
from ticketing.server.node.membership.fitness_survey import FitnessSurvey
from ticketing.server.node.membership.join_requests import JoinRequests
from ticketing.server.node.membership.messages import JoinAccepted
from ticketing.server.node.membership.node_lists import NodeLists
from ticketing.server.node.membership.rejoin import REMOVED, start_refusal
from ticketing.server.node.membership.rejoin_driver import RejoinDriver
from ticketing.server.node.membership.replacement import LEARNER_SILENT_NS
from ticketing.server.node.membership.shutdown import Shutdown
from ticketing.server.node.membership.stop_approval import PendingStops
from ticketing.server.node.membership.stopped_peers import StoppedPeers
from ticketing.server.node.membership.voter_faults import VoterFaults
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.peers.rollback_detection import RollbackDetector, next_resumes
from ticketing.server.node.router.clock_probes import ClockProbes
from ticketing.server.node.router.cluster_version import ClusterVersion
from ticketing.server.node.router.cover_inbox import CoverInbox
from ticketing.server.node.router.dispatch import PeerFrame, PeerRouter
from ticketing.server.node.router.handshakes import Handshakes
from ticketing.server.node.router.link_events import LinkEvents
from ticketing.server.node.router.membership_inbox import MembershipInbox
from ticketing.server.node.router.raft_inbox import RaftInbox
from ticketing.server.node.session import ClientSession
from ticketing.server.node.settings import NodeSettings
from ticketing.server.node.shell import Link, Shell
from ticketing.server.node.snapshots.manager import SnapshotManager
from ticketing.server.node.snapshots.saved_state import Resumed
from ticketing.server.node.state.checksums import Checksums
from ticketing.server.node.state.initial import InitialState, clock_token
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.node.state.members import Members
from ticketing.server.node.state.replicated import DomainInfo, ReplicatedState, formed_state
from ticketing.server.node.state_files import Epoch
from ticketing.server.raft.core import Raft
from ticketing.server.raft.types import BLANK, Base, Member

HOUSEKEEPING_NS = 50 * MS
NEXT_SLICE_NS = 2 * MS
DISMANTLE_SLICE = 2_000


@mypyc_attr(allow_interpreted_subclasses=True)
class Node:
    """The entry point for a shell. `ticketing.server.shell.node_api` documents the calls."""

    def __init__(
        self,
        settings: NodeSettings,
        shell: Shell,
        resumed: Resumed | None = None,
        *,
        iteration_type: type[Iteration] = Iteration,
        applier_type: type[Applier] = Applier,
    ) -> None:
        """With `resumed`, the node continues as that member from `start` on.

        The simulator passes subclasses that observe the iteration and the applier.
        """
        self.shell = shell
        self._rng = Random(int.from_bytes(shell.random_bytes(16)))  # noqa: S311 - for timeouts only
        if resumed is None:
            local = LocalProcess(settings, new_incarnation(shell.random_bytes(8)))
            if settings.recover_with_majority:
                directory = 0 if settings.stored_cover is None else settings.stored_cover.directory
                local.incarnation = in_directory(local.incarnation, directory)
        else:
            resumes = next_resumes(resumed.header.resumes, shell.random_bytes(4))
            local = LocalProcess(settings, resumed.header.member.incarnation, resumes)
        self.local, self._resumed = local, resumed
        self._housekeeping_ns = self._ticked_ns = shell.elapsed_ns()
        self._discarded: list[LockTable] = []
        """Lock tables that are being freed in slices."""
        self.events = events = EventLog(shell.wall_ns)
        self.journal = journal = LeaseJournal(local, shell, self._begin_iteration)
        self._records = records = DomainRecords(local, shell, journal.cover, self._begin_iteration)
        self.clients = clients = Clients(settings, shell, local.spec.client, journal)
        self.peers = peers = Peers(shell, settings.peer_secrets, self._rng)
        self.node_lists = NodeLists(local, shell, peers)
        self.node_lists.on_changed = self._nodes_changed
        clients.set_members(local.settings.places)
        self.clock = clock = ClockGate(settings.delta_ns)
        self.checksums = Checksums()
        self.snapshots = snapshots = SnapshotManager(
            local, shell, peers, self._install, self._discarded.append
        )
        self._disk_faults = DiskFaults(shell, peers)
        self._certificates = CertificateReports(shell, peers)
        self.quarantine = Quarantine(local, peers, journal)
        self.addresses = AddressBook(local, shell, peers)
        self.rejoin = RejoinDriver(local, shell, peers, self.addresses)
        stops = PendingStops()
        self._stopped = stopped = StoppedPeers()
        faults = VoterFaults(local, clock, self._disk_faults)
        self._probes = probes = ClockProbes(local, shell, peers, clock, faults)
        survey = FitnessSurvey(shell, peers, clock, self._certificates, clients.tokens, self._disk_faults)
        self.leadership = leadership = Leadership(
            local,
            shell,
            clients,
            peers,
            clock,
            snapshots,
            stops,
            faults,
            survey,
            journal,
            records,
            probes.send_due,
        )
        self.control_store = ControlStore(local, shell, peers, leadership, self._begin_iteration)
        self.controls = ControlCommands(local, shell, leadership, self.control_store, self._begin_iteration)
        self.revocations = Revocations(local, shell, peers, clients.tokens, self._begin_iteration)
        self.shutdown = Shutdown(
            local,
            shell,
            peers,
            clients,
            journal,
            stops,
            stopped,
            leadership.transfer,
            leadership.awaited_keys,
        )
        self._activity = Activity(shell, events, leadership.stats)
        applier = applier_type(shell, events, self._activity, self.checksums, self._configuration_applied)
        self.iteration = iteration = iteration_type(
            local, shell, clients, peers, leadership, snapshots, applier
        )
        self.bootstrap = BootstrapDriver(
            local,
            shell,
            peers,
            clock,
            records,
            journal,
            on_recording=self._leave_for,
            on_formed=self._formed,
            start_over=self.shutdown.start_over,
        )
        self._cluster_version = ClusterVersion(local, shell, peers, leadership)
        observed = RollbackDetector()
        self.handshakes = Handshakes(
            local,
            shell,
            observed,
            self.addresses,
            self.node_lists,
            self.bootstrap,
            self.rejoin,
            self.shutdown,
            self._cluster_version,
        )
        self.raft_inbox = RaftInbox(local, peers, iteration, leadership, self.bootstrap, observed)
        link_events = LinkEvents(
            local,
            shell,
            peers,
            clients.tokens,
            self._certificates,
            self.node_lists,
            leadership,
            probes,
            self.bootstrap,
            self.rejoin,
            stops,
            stopped,
            self.control_store,
            self.revocations,
        )
        self.history_peers = HistoryPeers(local, peers)
        self.router = PeerRouter(shell, peers, iteration, self.raft_inbox, self._frame_handlers())
        peers.attach(self.handshakes, link_events, snapshots, self.router)
        self._status = status = StatusReporter(
            local, shell, clients, peers, clock, leadership, faults, self._activity.failed_waits
        )
        self.event_source = EventSource(local, shell, events, peers, clock, leadership, status)
        self.reports = Queries(local, shell, clients, leadership, snapshots, status, self.event_source)
        self.history = HistoryQueries(local, shell, leadership, self._activity)
        self.operations = Commands(
            local, shell, leadership, self.shutdown, self.checksums, self._disk_faults, iteration.begin
        )

    def _frame_handlers(self) -> dict[int, Callable[[PeerFrame], None]]:
        """Return the destination of each kind of peer frame, other than Raft's."""
        local, leadership = self.local, self.leadership
        joins = JoinRequests(local, self.shell, self.peers, self.addresses)
        membership = MembershipInbox(
            local, leadership, self.bootstrap, self.rejoin, joins, self.shutdown, self._accepted
        )
        covers = CoverInbox(local, self.peers, self.journal, leadership)
        self.journal.on_cover_written = covers.acknowledge
        return {
            PeerKind.COVER: covers.receive,
            PeerKind.CLOCK: self._probes.receive,
            PeerKind.MEMBERSHIP: membership.receive,
            PeerKind.LEAVE: membership.receive_stop,
            PeerKind.SNAPSHOT: lambda f: self.snapshots.receive(f.peer, f.link, f.payload, f.now_ns),
            PeerKind.FORMING: lambda f: self.bootstrap.receive(f.peer, f.payload, f.now_ns),
            PeerKind.RECOVERY: lambda f: self.quarantine.receive(local.member, f.peer, f.payload, f.now_ns),
            PeerKind.DISK: lambda f: self._disk_faults.receive(f.peer.facts.incarnation, f.payload, f.now_ns),
            PeerKind.CERTIFICATE: lambda f: self._certificates.receive(f.peer, f.payload),
            PeerKind.TOKENS: lambda f: self.clients.tokens.receive(f.peer.place, f.payload),
            PeerKind.NODES: lambda f: self.node_lists.receive(f.payload, f.now_ns),
            PeerKind.CONTROLS: lambda f: self.control_store.receive(f.peer.facts.incarnation, f.payload),
            PeerKind.REVOKED: lambda f: self.revocations.receive(f.peer, f.payload, f.now_ns),
            PeerKind.MOVES: lambda f: self.addresses.receive_moves(f.peer, f.payload, f.now_ns),
            PeerKind.QUEUES: lambda f: leadership.summary_received(decode_summary(f.payload), f.now_ns),
            PeerKind.SAVING: lambda f: self._stopped.receive(f.peer.facts.incarnation, f.payload),
            PeerKind.MARKER: lambda f: self.peers.marker_received(f.peer, f.link, f.payload),
            PeerKind.ECHO: lambda f: self.peers.echo_received(f.peer, f.link, f.payload),
            PeerKind.HISTORY: lambda f: self.history_peers.receive(f.peer.facts.incarnation, f.payload),
        }

    # --- iterations and time

    def start(self) -> None:
        """Resume, form a standalone domain, or start dialing the peers."""
        local, shell = self.local, self.shell
        self.iteration.seen_ns = shell.elapsed_ns()
        now_ns = self.iteration.begin()
        resumed, self._resumed = self._resumed, None
        if local.controls.is_written:
            self._cluster_version.raise_to(FINISHED, "the stored controls")
        self._take_revoked(local.settings)
        if resumed is not None:
            self._resume(resumed, now_ns)
        elif local.settings.standalone:
            self.bootstrap.form_standalone()
        elif not self.local.retirement and (reason := start_refusal(local.settings)) is not None:
            shell.stop(2, reason)
        else:
            self.addresses.set_targets()

    def _take_revoked(self, settings: NodeSettings) -> None:
        # The version comes first, because only links of that version may carry the set.
        if settings.listed_revoked or self.revocations.fingerprints:
            self._cluster_version.raise_to(FINISHED, "the revoked secrets")
        self.revocations.learn(settings.listed_revoked, "node.toml")

    def _begin_iteration(self) -> int:
        return self.iteration.begin()

    def flush(self) -> None:
        """End the iteration."""
        self.iteration.flush()

    def next_deadline_ns(self) -> int:
        """Return the latest time for the next `tick`, which may have passed.

        Slices are paced from the last tick, not from the last iteration, so that steady input cannot postpone them.
        """
        iteration, member, leader = self.iteration, self.local.member, self.leadership.leader
        if iteration.committed_left:
            return self._ticked_ns
        deadline_ns = self._housekeeping_ns
        if member is not None and (raft_ns := member.raft.next_deadline_ns) < deadline_ns:
            deadline_ns = raft_ns
        if leader is not None and leader.due_ns < deadline_ns:
            # Do not spin on overdue work that is waiting for proposal budget.
            deadline_ns = min(deadline_ns, max(leader.due_ns, self._ticked_ns + MS))
        sliced = self.snapshots.busy or self.checksums.busy or self._discarded or self.leadership.closing
        return (
            min(deadline_ns, self._ticked_ns + NEXT_SLICE_NS)
            if sliced or iteration.work_left
            else deadline_ns
        )

    def tick(self) -> None:
        """Run timers and one slice of each background task."""
        now_ns, member = self.iteration.begin(), self.local.member
        if member is not None:
            member.raft.tick(now_ns)
            self.leadership.step_down_if_deposed(member, now_ns)
            self.snapshots.step(member, now_ns)
            if self.checksums.pending:
                self.checksums.step(member.state, now_ns, self.shell.elapsed_ns)
        if self._discarded and self._discarded[-1].dismantle(DISMANTLE_SLICE):
            self._discarded.pop()
        if now_ns >= self._housekeeping_ns:
            self._housekeeping_ns = now_ns + HOUSEKEEPING_NS
            self._housekeeping(now_ns)
        self._ticked_ns = self.shell.elapsed_ns()

    def _housekeeping(self, now_ns: int) -> None:
        local = self.local
        self.peers.tick(now_ns)
        self._probes.tick()
        self.clients.tick(now_ns)
        if not local.settings.standalone:
            self._maintain_membership(now_ns)
        elif local.member is None:
            self.bootstrap.form_standalone()
        if local.member is not None:
            local.member.note_leader()
            self.journal.tick(local.member, now_ns)
            if local.member.state.applied_index:
                leader = self.leadership.leader
                raising_to = 0 if leader is None else leader.token_raise.floor
                self._records.reserve_tokens(max(local.member.state.table.next_token, raising_to))
            self._activity.collect(
                local.member.state.table, now_ns, leading=self.leadership.leader is not None
            )
            self.quarantine.update(local.member, now_ns)
            self.leadership.sync(local.member, now_ns)
            self.leadership.transfer_if_unfit(local.member.raft, now_ns)
        self.controls.tick()
        self.revocations.tick(now_ns)
        self._disk_faults.tick(now_ns)
        serving = self.leadership.serving
        self._certificates.tick(now_ns, granting=serving is not None and serving.lock_manager.gate_open)
        self.reports.search.later_pages.tick()
        self.event_source.poll(
            self.clients, self.iteration.stalls, now_ns, recovered=self.bootstrap.protocol.recovered
        )
        if self.leadership.leader is not None:
            self.leadership.leader.due_ns = 0

    def _maintain_membership(self, now_ns: int) -> None:
        local = self.local
        if self.local.retirement:
            if self.node_lists.must_exit(now_ns):
                self.shutdown.exit(REMOVED, self.local.retirement)
            return
        self.bootstrap.tick(now_ns)
        may_join = not local.domain_id and local.settings.rejoin and not self.shutdown.stopping
        if may_join and self.bootstrap.ready_to_join(now_ns):
            self.rejoin.request(now_ns)
        self.leadership.coordinate(now_ns)
        if (coordinator := self.leadership.coordinator) is not None and coordinator.announced:
            self.addresses.announce_moves(coordinator.moves(), now_ns)
        self.addresses.expire_claims(now_ns)
        if local.member is not None:
            self.rejoin.confirm_promotion(local.member, now_ns)
        self.addresses.advertise(now_ns)
        self.node_lists.tick(now_ns)
        self.shutdown.step(now_ns)

    # --- joining and leaving a domain

    def _formed(self, initial: InitialState, now_ns: int) -> None:
        own = initial.member(self.local.spec.name)
        member = self._become_member(own.node_id, *formed_state(initial, now_ns), now_ns)
        if self.local.settings.earlier_domain:
            member.recovered_ns = now_ns
        self.node_lists.formed(now_ns)
        if self.local.settings.standalone or self.bootstrap.protocol.proposed_here:
            member.raft.campaign(now_ns)  # A new domain has no leader, so one node can skip its timeout.

    def _accepted(self, accepted: JoinAccepted, now_ns: int) -> None:
        domain = DomainInfo(accepted.domain_id, accepted.first_token, accepted.delta_ns, 0, 0)
        # From here on this process acts in no other domain, and it writes one record at a time.
        self.local.joining_domain = domain.domain_id
        self.bootstrap.protocol.rejoined(domain.first_token, now_ns)
        self.bootstrap.execute()
        self._records.store_joined(
            domain, accepted.node_id, partial(self._become_learner, domain, accepted.node_id, now_ns)
        )

    def _become_learner(self, domain: DomainInfo, node_id: int, accepted_ns: int, now_ns: int) -> None:
        self.local.joining_domain = ""
        if now_ns - accepted_ns > LEARNER_SILENT_NS * 4 // 5:
            self.rejoin.start_over()  # The disk was so slow that the leader may have dropped this node id.
            return
        self.rejoin.protocol = None
        empty = ReplicatedState(domain, LockTable(domain.first_token), Members(), BLANK, now_ns)
        self._become_member(node_id, empty, BLANK, now_ns)
        self.peers.redial(now_ns)  # The earlier handshakes described this process as a non-member.
        message = "Joined the cluster as a learner."
        self.shell.log(
            "audit",
            "taken in as a learner",
            message=message,
            node_id=node_id,
            domain=domain.label,
            action=AuditAction(Code.JOINED),
        )

    def _become_member(self, node_id: int, state: ReplicatedState, base: Base, now_ns: int) -> MemberState:
        local = self.local
        raft = Raft(Member(node_id, local.incarnation), base, local.settings.raft, self._rng, now_ns)
        return self._take_up(MemberState(raft, state), now_ns)

    def _resume(self, resumed: Resumed, now_ns: int) -> None:
        header, state, settings = resumed.header, resumed.state, self.local.settings
        self._cluster_version.raise_to(header.format, "the saved state")
        raft = Raft.resume(header.member, resumed.log, settings.raft, self._rng, now_ns)
        member = MemberState(raft, state)
        member.resumed_term, member.after_outage = raft.term, True
        member.token_floor = clock_token(self.shell.wall_ns() // MS)
        self.leadership.resumed(member, header.awaited_keys)
        for incarnation in header.exited_peers:
            self._stopped.exited(incarnation)
        others = (each for each in raft.configuration.members() if each != raft.me)
        self._stopped.assume_stopped(others, header.stopped_peers, header.wall_ms + settings.resume_ns // MS)
        self._records.formed(
            state.domain.first_token
        )  # A leader grants only below a mark that it has synced.
        self._take_up(member, now_ns, header.epoch)
        self._learn_nodes(member)
        self.shell.log(
            "audit",
            "resumed",
            message="Resumed from the state that the previous process saved.",
            node_id=raft.me.node_id,
            domain=state.domain.label,
            keys=len(state.table.held),
            action=AuditAction(Code.RESUMED),
        )

    def _take_up(self, member: MemberState, now_ns: int, saved_epoch: Epoch | None = None) -> MemberState:
        assert self.local.member is None, "member of two domains"
        self.local.member, state = member, member.state
        self.local.active_ns = now_ns
        self._activity.recorder.begin(state.table)
        self.raft_inbox.reset()
        self.clock.delta_ns = state.domain.delta_ns
        self.journal.joined(member, saved_epoch)
        # In this order, a crash does not find a bound with the full quarantine.
        self.quarantine.update(member, now_ns)
        self.journal.rewrite()
        self.clients.set_domain(state.domain.label)
        self._members_changed(member)
        return member

    def _leave_for(self, initial: InitialState) -> None:
        """Leave the current domain for good, and offer its lease bound to the proposed one."""
        member = self.local.member
        self.rejoin.reset()
        if member is not None:
            self.leadership.step_down(member, self.iteration.seen_ns)
            self.journal.left(member)
            self._discard_state(member)
            self.local.member = self.clients.requests.redirect_address = None
            self.clients.announce(None)
            self.clients.set_domain(None)
            self.snapshots.stop_receiving()
        if initial.quarantine_s:
            self.quarantine.report(initial.domain_id, self.shell.elapsed_ns())

    def _install(self, member: MemberState, snapshot: ReplicatedState) -> None:
        self._discard_state(member)
        member.state = snapshot
        self._activity.recorder.begin(snapshot.table)
        self._learn_nodes(member)
        self._members_changed(member)
        self._probes.report_for_promotion()

    def _discard_state(self, member: MemberState) -> None:
        self.checksums.drop()
        self._activity.leave(member.state.table)
        self._discarded.append(member.state.table)

    def _configuration_applied(self, member: MemberState, now_ns: int) -> None:
        # The list comes first, so that a retired learner exits with 12 and is not asked to restart.
        self._learn_nodes(member)
        for record in member.state.take_removed():
            action = AuditAction(Code.MEMBER_REMOVED, record.place)
            self.shell.log("audit", "member removed", of=record.place, node_id=record.node_id, action=action)
            self.raft_inbox.member_removed(record, now_ns)
            if record.incarnation == self.local.incarnation:
                self.shutdown.removed(f"another process has replaced {record.place}")
        self._members_changed(member)

    def _learn_nodes(self, member: MemberState) -> None:
        if member.state.members.nodes is not None:
            self.node_lists.learn(member.state.members.nodes, self.shell.elapsed_ns())

    def _nodes_changed(self, now_ns: int) -> None:
        if self.node_lists.must_exit(now_ns):
            self.shutdown.exit(REMOVED, self.local.retirement)
            return
        self.rejoin.start_over()
        self.clients.set_members(self.local.settings.places)
        self.addresses.set_targets()
        self.bootstrap.nodes_changed(now_ns)

    def _members_changed(self, member: MemberState) -> None:
        self.raft_inbox.known_members.clear()
        self.leadership.members_changed()
        self.journal.members_changed(member)
        self.addresses.set_targets()

    # --- client sessions

    def session_opened(self, source: str, remote: str) -> ClientSession:
        """Start a session on an established connection."""
        self.iteration.begin()
        return self.clients.opened(source, remote)

    def session_data(self, session: ClientSession, data: bytes) -> None:
        """Handle bytes from a client."""
        iteration = self.iteration
        self.clients.data(session, data, self.shell.elapsed_ns() if iteration.busy else iteration.begin())

    def session_rest(self, session: ClientSession, data: bytes) -> None:
        """Handle bytes that were read before the connection closed."""
        self.clients.rest(session, data, self.iteration.begin())

    def session_overdue(self, session: ClientSession) -> None:
        """Close a session that did not authenticate in time."""
        self.iteration.begin()
        self.clients.overdue(session)

    def session_slow(self, session: ClientSession) -> None:
        """Close a session whose write buffer stayed full."""
        self.iteration.begin()
        self.clients.slow(session)

    def session_ended(self, session: ClientSession, *, by_timeout: bool) -> None:
        """Handle a closed connection."""
        if not self.iteration.busy:
            self.iteration.begin()
        self.clients.ended(session, by_timeout=by_timeout)

    # --- peer links

    def link_up(self, link: Link) -> None:
        """Start the handshake on an established link."""
        self.peers.link_up(link, self.iteration.begin())

    def link_data(self, link: Link, data: bytes) -> None:
        """Handle bytes from a peer."""
        state = link.logic
        now_ns = self.iteration.begin(work=state is None or state.peer is None)
        self.peers.link_data(link, data, now_ns)

    def link_down(self, link: Link, *, refused: bool) -> None:
        """Handle a closed link or a failed dial."""
        self.peers.link_down(link, refused=refused, now_ns=self.iteration.begin())

    def link_writable(self, link: Link) -> None:
        """Resume a snapshot whose write buffer has drained."""
        self.snapshots.writable(link, self.iteration.begin())

    # --- operators

    def begin_stop(self, *, force: bool = False) -> None:
        """Stop gracefully, or at once with `force`."""
        self.shutdown.begin_stop(self.iteration.begin(), force=force)

    def form(self, *, first: bool, first_token: int, discard: bool = False) -> str | None:
        """Request a new domain, or end a running quarantine with `first`. Return the reason for a refusal.

        With `discard`, the new domain replaces even one that has a leader.
        """
        now_ns, member = self.iteration.begin(), self.local.member
        unaided = False
        if member is not None and member.raft.leader is not None:
            unaided = member.after_outage or self.bootstrap.protocol.recovered
            # The caller expects that the outage needs a new domain. It gets one only for higher fencing tokens.
            discard = discard or (unaided and first_token > member.state.table.next_token)
        if (
            first
            and not discard
            and member is not None
            and member.raft.leader
            and member.state.quarantine_left_ns(now_ns)
        ):
            if first_token > member.state.table.next_token:
                return "the domain is already formed, so its first fencing token is fixed; omit --first-token"
            self.quarantine.shorten(member, 0, now_ns)
            return None
        if self.local.settings.standalone:
            return "a standalone node forms its domain when it starts"
        if unaided and not discard:
            return None
        if member is not None:
            # A member's bootstrap reads the wall clock only when it is idle, which repeated requests prevent.
            self.bootstrap.protocol.tick(now_ns, self.shell.wall_ns() // MS)
        refusal = self.bootstrap.protocol.operator_form(
            first=first, first_token=first_token, now_ns=now_ns, discard=discard
        )
        self.bootstrap.execute()
        return refusal

    def clock_source(
        self, *, synchronised: bool, detail: str, lost: bool = False, error_ratio: float | None = None
    ) -> None:
        """Take an external time source's verdict on the wall clock."""
        self.iteration.begin()
        self.clock.set_source_status(synchronised, detail)
        self.clock.source_lost, self.clock.source_error_ratio = lost, error_ratio

    def certificate_checked(self, ends_ms: int) -> None:
        """Take the Unix time at which this node's certificate chain expires, or 0 if it is invalid."""
        self.iteration.begin()
        self._certificates.set_own(ends_ms)

    def status(self) -> NodeStatus:
        """Return the node's part of `GET /v1/status`."""
        membership = self._status.membership(
            self.bootstrap,
            self.rejoin.protocol,
            self.journal,
            self.node_lists,
            self._stopped,
        )
        loop = LoopStatus(self.iteration.stalls, self.raft_inbox.foreign_messages)
        return self._status.status(membership, loop, self.controls.summary(), self.shutdown)

    def reload(self, settings: NodeSettings) -> None:
        """Use the settings that need no restart. A session closes if it loses its secret, name or some scope."""
        self.node_lists.reload(settings, self.iteration.begin())
        self.clients.reload(settings)
        self._take_revoked(settings)
        for peer in self.peers.reachable():
            self.peers.send(
                peer.facts.incarnation, PeerKind.TOKENS, self.clients.tokens.report(new_link=False)
            )
        self.peers.secrets = settings.peer_secrets
        self._cluster_version.raise_to(settings.cluster_version, "node.toml")

    def admin_secret_removed(self, secret: str) -> bool:
        """Return whether an admin token of this node is revoked, or a peer's newer files lack it."""
        return self.clients.tokens.admin_secret_removed(secret)

    def is_revoked(self, secret: str) -> bool:
        """Return whether a client or admin secret is revoked for good."""
        return self.clients.tokens.revoked.has(secret)

    def sessions_of(self, selects: Callable[[str, str], bool]) -> list[ClientSession]:
        """Return the sessions for whose secret and token name `selects` is true."""
        return self.clients.access.select(selects)

    def take_removed_count(self) -> int:
        """Return how many sessions were closed for a removed secret since the previous call."""
        return self.clients.access.take_removed_count()
