"""Exchange the clock samples on which the clock gate rests, and with them the reports of lasting faults."""

from dataclasses import dataclass

from msgspec.structs import replace

from ticketing.server.node.clock import messages as clock_messages
from ticketing.server.node.clock.gate import ClockGate, read_together
from ticketing.server.node.leader.state import settled_gate
from ticketing.server.node.membership.voter_faults import VoterFaults
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.router.dispatch import PeerFrame
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess


@dataclass(eq=False)
class ClockProbes:
    """Sends and answers probes. It reads both clocks just before each use, because a delay widens the error."""

    _local: LocalProcess
    _shell: Shell
    _peers: Peers
    _clock: ClockGate
    _faults: VoterFaults

    def watch(self, incarnation: int, now_ns: int) -> None:
        """Probe a peer now, and regularly from now on."""
        self._clock.watch(incarnation, now_ns)
        self.send_due()

    def forget(self, incarnation: int) -> None:
        """Stop probing a process that has exited."""
        self._clock.forget(incarnation)

    def receive(self, frame: PeerFrame) -> None:
        """Handle a CLOCK frame."""
        incarnation = frame.peer.facts.incarnation
        now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
        message = clock_messages.decode(frame.payload)
        if isinstance(message, clock_messages.ClockProbe):
            reply = self._clock.answer(incarnation, message, now_ns, wall_ns, now_ns, wall_ns)
            self._peers.send(incarnation, PeerKind.CLOCK, clock_messages.encode(reply))
            if self._faults.receive(incarnation, message.faults):
                # Our sample is outdated. A leader would take itself for the outlier, and give way for nothing.
                self._clock.hurry(incarnation, now_ns)
                self.send_due()
        else:
            self._faults.responded(frame.peer.place, now_ns)
            self._clock.reply(incarnation, message, now_ns, wall_ns)

    def tick(self) -> None:
        """Observe this node's faults and send the due probes. Whoever may lead learns of a change at once."""
        now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
        member = self._local.member
        if self._faults.observe(now_ns, wall_ns) and member is not None:
            leader, voters = member.raft.leader, member.raft.configuration.voters
            for voter in (leader,) if leader and not self._faults.on_trial else voters:
                self._clock.hurry(voter.incarnation, now_ns)
        self.send_due()

    def report_for_promotion(self) -> None:
        """Send a new learner's faults before it acknowledges its snapshot, after which it could be promoted."""
        if self._faults.on_trial:
            self.tick()

    def send_due(self) -> None:
        """Send the clock probes that are due, and forget the clocks of unreachable non-members."""
        now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
        self._clock.recheck(now_ns, wall_ns)
        for incarnation in self._clock.due(now_ns):
            if self._peers.is_up(incarnation):
                now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
                probe = self._clock.probe(incarnation, now_ns, wall_ns, self._gate_state(now_ns, wall_ns))
                probe = replace(
                    probe, faults=self._faults.own, response_ms=self._times_for(incarnation, now_ns)
                )
                self._peers.send(incarnation, PeerKind.CLOCK, clock_messages.encode(probe))
            elif self._local.member_records and not self._is_member(incarnation):
                self._clock.forget(incarnation)  # Nobody dials a removed node, so its exit is never seen.

    def _times_for(self, incarnation: int, now_ns: int) -> dict[int, float]:
        """Only a leader chooses a successor. Of three voters, the one nearest to it is also nearest to a majority."""
        member = self._local.member
        if member is None or member.raft.leader is None or len(member.raft.configuration.voters) <= 3:
            return {}
        return self._clock.response_times_ms(now_ns) if member.raft.leader.incarnation == incarnation else {}

    def _gate_state(self, now_ns: int, wall_ns: int) -> bool | None:
        member = self._local.member
        return None if member is None else settled_gate(self._clock, member.raft, now_ns, wall_ns)

    def _is_member(self, incarnation: int) -> bool:
        member = self._local.member
        known = () if member is None else member.raft.configuration.members()
        recorded = (record.member for record in self._local.member_records)
        return any(each.incarnation == incarnation for each in (*known, *recorded))
