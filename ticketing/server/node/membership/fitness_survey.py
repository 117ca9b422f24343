"""Gather what a leader knows about its own fitness and that of its peers. `fitness` makes the decision."""

from collections.abc import Sequence
from dataclasses import dataclass

from ticketing.server.node.bootstrap.disk_faults import DiskFaults
from ticketing.server.node.clients.token_sync import TokenSync
from ticketing.server.node.clock.gate import ClockGate, read_together
from ticketing.server.node.membership.certificate_reports import CertificateReports
from ticketing.server.node.membership.fitness import Fitness, majority_time_ms
from ticketing.server.node.membership.voter_faults import LASTING_NS
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.raft.core import Raft
from ticketing.server.raft.types import Member


@dataclass(eq=False)
class FitnessSurvey:
    """Reads the clock probes, and the reports about certificates, tokens and disks."""

    _shell: Shell
    _peers: Peers
    _clock: ClockGate
    _certificates: CertificateReports
    _tokens: TokenSync
    _disks: DiskFaults
    _outlier_since_ns: int | None = None
    """Since when this leader's clock gate has been closed while another voter's was open."""

    def observe_own(self, *, gate_closed: bool) -> Fitness:
        """Return this node's fitness. Call this at every housekeeping."""
        if not gate_closed:
            self._outlier_since_ns = None
        return Fitness(
            clock_fails=gate_closed,
            certificate_left_ms=self._certificates.own_left_ms(),
            tokens_outdated=self._tokens.overdue,
            disk_failed=bool(self._shell.disk_fault()),
        )

    def of_peers(self, voters: Sequence[Member]) -> dict[int, Fitness]:
        """Return the fitness of every reachable peer, by incarnation."""
        now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
        open_gates = self._open_gates(now_ns, wall_ns)
        reported = (self._clock.reported_times_ms(voter.incarnation, now_ns) for voter in voters)
        measured = [self._clock.response_times_ms(now_ns), *reported]
        return {
            peer.facts.incarnation: Fitness(
                clock_fails=peer.facts.incarnation not in open_gates,
                certificate_left_ms=self._certificates.left_ms(peer),
                tokens_outdated=bool(self._tokens.outdated_among([peer.place])),
                tokens_confirmed=self._tokens.is_current(peer.place),
                disk_failed=bool(self._disks.failed(peer.facts.incarnation, now_ns)),
                majority_ms=majority_time_ms(peer.facts.incarnation, measured, len(voters)),
            )
            for peer in self._peers.reachable()
        }

    def better_clocks(self, raft: Raft) -> Sequence[Member]:
        """Return the voters whose gates are open while ours is closed.

        At first a majority must say so. If it lasts, one is enough, because this leader may not reach the others.
        """
        now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
        voters, outgoing = raft.configuration.voters, raft.configuration.outgoing
        open_gates = self._open_gates(now_ns, wall_ns)
        inside = [voter for voter in voters if voter.incarnation in open_gates]
        if not inside or self._clock.gate(now_ns, wall_ns, raft.me, voters, outgoing):
            self._outlier_since_ns = None
            return ()
        self._outlier_since_ns = self._outlier_since_ns or now_ns
        if majority := self._clock.healthier_voters(now_ns, wall_ns, raft.me, voters, outgoing):
            return majority
        return inside if now_ns - self._outlier_since_ns >= LASTING_NS else ()

    def _open_gates(self, now_ns: int, wall_ns: int) -> set[int]:
        return {peer for peer, clock in self._clock.verdicts(now_ns, wall_ns).items() if clock.reports_inside}
