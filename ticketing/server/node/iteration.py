"""One event-loop iteration: everything that happens between two flushes.

An iteration starts by checking for a stall. It ends with group commit: the collected commands become one log entry
and are replicated, committed entries are applied, and each session gets one write.

Invariant: no response precedes the apply of its entry, and no apply precedes the commit.
"""

from typing import Final

from ticketing.common.native import mypyc_attr
from ticketing.common.units import MS
from ticketing.server.node.apply import Applier
from ticketing.server.node.clients import Clients
from ticketing.server.node.clock.gate import read_together
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.peers.framing import PeerKind, encode_frame
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.node.snapshots.manager import SnapshotManager
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.raft import messages as raft_messages
from ticketing.server.raft.output import Output

_RAFT: Final = int(PeerKind.RAFT)

STALL_NS = 150 * MS
"""A longer time between two clock readings means that the event loop stalled."""
PASSES_MAX: Final = 8
"""Rounds of propose, commit and apply in one flush. The rest waits for the next iteration."""


@mypyc_attr(allow_interpreted_subclasses=True)
class Iteration:
    """Runs the start and the end of each iteration."""

    def __init__(
        self,
        local: LocalProcess,
        shell: Shell,
        clients: Clients,
        peers: Peers,
        leadership: Leadership,
        snapshots: SnapshotManager,
        applier: Applier,
    ) -> None:
        self._local, self._shell = local, shell
        self._clients = clients
        self._peers = peers
        self._leadership = leadership
        self._snapshots = snapshots
        self._applier = applier
        self._begun = False
        self.busy = False
        """Whether the flush has work to do."""
        self.seen_ns = shell.elapsed_ns()
        """When the previous iteration ended or the current one began."""
        self.stalls = 0
        self.work_left = False
        self.committed_left = False

    def begin(self, *, work: bool = True) -> int:
        """Start an iteration, unless one is running, and return the time.

        Pass `work=False` for input that may change nothing, such as a redundant ack.
        """
        now_ns = self._shell.elapsed_ns()
        if not self._begun:
            self._begun = True
            self._shell.request_flush()
            if now_ns - self.seen_ns > STALL_NS:
                self._after_stall(now_ns)
            self.seen_ns = now_ns
        if work and not self.busy:
            self.begin_work(now_ns)
        return now_ns

    def begin_work(self, now_ns: int) -> None:
        """Mark the iteration as having work, and evaluate the leader's clock gate for it."""
        self.busy = True
        self.work_left = self.committed_left = False
        leader = self._leadership.leader
        if leader is not None and leader.serving:
            now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns, now_ns)
            if not leader.begin_iteration(now_ns, wall_ns):
                self._leadership.recheck_clocks(now_ns, wall_ns)

    def _after_stall(self, now_ns: int) -> None:
        """A stalled leader may have been deposed, so it sends no response until a majority confirms it."""
        if not self.busy:
            self.begin_work(now_ns)
        stall_ns, member = now_ns - self.seen_ns, self._local.member
        self.stalls += 1
        self._shell.log(
            "warning",
            "the loop stood still",
            message="The event loop stalled. If this repeats, check the host's CPU load.",
            ms=stall_ns // MS,
        )
        self._peers.after_stall(stall_ns, now_ns)
        if member is not None:
            member.raft.after_stall(stall_ns, now_ns)
            self._leadership.sync(member, now_ns)

    def flush(self) -> None:
        """End the iteration."""
        now_ns = self._shell.elapsed_ns()
        if now_ns - self.seen_ns > STALL_NS:
            # The commands were decided before the stall, under a valid gate, so they may still be proposed.
            if self._leadership.serving is not None:
                self._leadership.serving.propose(now_ns)
            self._after_stall(now_ns)
        if self.busy:
            self._work(now_ns)
        self._begun = self.busy = False
        self.seen_ns = now_ns

    def _work(self, now_ns: int) -> None:
        clients = self._clients
        if self._leadership.closing:
            self._leadership.continue_closing(now_ns)
        if clients.requests.deferred and clients.requests.drain():
            self.work_left = True
        if self._local.member is not None:
            self._run_raft(self._local.member, now_ns)
        if clients.sliced.pending:
            self.work_left |= clients.sliced.run(now_ns)
        if not clients.output.mute and (
            clients.output.dirty or clients.output.verify_grants_against is not None
        ):
            clients.output.write_out(now_ns)

    def _run_raft(self, member: MemberState, now_ns: int) -> None:
        raft, leader = member.raft, self._leadership.leader
        if leader is not None and leader.serving and now_ns >= leader.due_ns:
            leader.run_due(now_ns)
        applying_passes = 0
        for _ in range(PASSES_MAX):
            was_serving = False
            if leader is not None and leader.serving:
                was_serving = True
                leader.propose(now_ns)
            output = raft.take_output(now_ns)
            again = self.execute(member, output, now_ns)
            leader = self._leadership.leader
            if output.committed:
                applying_passes += 1
            if applying_passes > 1:
                # A later pass may have ended a grant whose response is still buffered.
                self._clients.output.verify_grants_against = member.state.table.held
            if output.committed_left:
                # Apply a large backlog one slice per iteration.
                self.committed_left = True
                break
            if leader is not None and leader.serving:
                manager = leader.lock_manager
                again = again or manager.proposals.has_pending or manager.barriers.wanted or not was_serving
            if not (again or output.barriers):
                break
        else:
            self.work_left = True
        if leader is not None:
            if (self.work_left or self.committed_left) and leader.serving:
                # Commands must be proposed in the iteration whose clock gate allowed them.
                leader.propose(now_ns)
            if leader.lock_manager.awaited.new_queues and self._leadership.summaries is not None:
                self._leadership.summaries.send_added()
            self.work_left |= leader.end_iteration()

    def execute(self, member: MemberState, output: Output, now_ns: int) -> bool:
        """Send, apply and respond, in that order. Return whether an applied entry calls for another pass."""
        leadership = self._leadership
        encoded: raft_messages.Message | None = None
        frame = b""
        for recipient, message in output.messages:
            if message is not encoded:
                encoded = message
                frame = encode_frame(_RAFT, member.domain_tag, raft_messages.encode(message))
            if type(message) is raft_messages.AppendReply:
                self._peers.acknowledge(recipient.incarnation, frame)
            else:
                self._peers.send_frame(recipient.incarnation, frame)
        entries = output.committed
        again = self._applier.apply(member, leadership.leader, entries, now_ns) if entries else False
        if output.role_changed or member.state.applied_term != leadership.synced_term:
            self.work_left |= leadership.sync(member, now_ns)
        if leadership.leader is not None:
            manager = leadership.leader.lock_manager
            for barrier in output.barriers:
                manager.barrier_passed(barrier, now_ns)
            for session in manager.probes:
                self._clients.sliced.probe(session)  # type: ignore[arg-type]
            manager.probes.clear()
            if manager.liveness.to_probe:
                self._clients.sliced.request_answers(manager.liveness.to_probe)  # type: ignore[arg-type]
                manager.liveness.to_probe.clear()
        if output.snapshots_wanted or output.given_up or output.rolled_back:
            self._handle_lagging(member, output, now_ns)
        return again

    def _handle_lagging(self, member: MemberState, output: Output, now_ns: int) -> None:
        leadership = self._leadership
        for peer in output.snapshots_wanted:
            self._snapshots.send_to(peer, member, now_ns)
        for peer in output.given_up:
            if leadership.coordinator is not None:
                leadership.coordinator.given_up.add(peer)
            self._shell.log(
                "warning",
                "member given up: its snapshot took too long",
                message="A member fell behind the retained log while it received a snapshot.",
                member=str(peer),
                peer=member.state.members.name_of(peer),
            )
            self._snapshots.drop(peer)
        for peer in output.rolled_back:
            self._shell.log(
                "error",
                "member shows a shorter log than it acknowledged",
                message="A member lost log entries, as after restoring a VM snapshot."
                " Run `ticketing node restart --no-resume` for it.",
                member=str(peer),
                peer=member.state.members.name_of(peer),
            )
