"""Check a leader's clock decisions against the true clocks.

A grant needs a majority whose wall clocks are known to be close and whose rates are not proven wrong. An expiry is
forbidden while the leader's own rate is proven wrong.
"""

from collections.abc import Sequence

from tests.sim.quorum import majority
from tests.sim.world import MS, PPB, S, Violation
from ticketing.server.raft.core import Raft
from ticketing.server.raft.types import Configuration, Member
lazy from tests.sim.process import Process

CLOCKS_KNOWN_NS = 3 * S
"""The lifetime of a wall clock sample."""
RHO_PPB = PPB // 1000


class Clocks:
    """Tracks non-members too, because an initial voter's clock counts before it learns that the domain has formed."""

    def __init__(self, delta_ns: int) -> None:
        self._processes: dict[int, Process] = {}
        self._delta_ns = delta_ns

    def started(self, process: Process) -> None:
        self._processes[process.node.incarnation] = process

    def check_grant(self, process: Process, configurations: Sequence[Configuration]) -> None:
        """Check a grant that was decided under one of these configurations."""
        if process.node.settings.standalone:
            return
        if not any(self._is_proved(process, configuration) for configuration in configurations):
            raise Violation("no grant while the clocks are unproven", f"{process.name} grants")

    def _is_proved(self, process: Process, configuration: Configuration) -> bool:
        return majority(lambda voter: self._counts(process, voter), configuration)

    def check_expiry(self, process: Process, raft: Raft) -> None:
        """Check an expiry that the leader has just appended."""
        configuration = raft.configuration
        for voters in (configuration.voters, configuration.outgoing):
            against = sum(self._rate_is_proved(process, voter) for voter in voters if voter != raft.me)
            if against * 2 > len(voters):
                raise Violation("no expiry by a wrong clock", f"{process.name} expires a lease")

    def _counts(self, process: Process, voter: Member) -> bool:
        other = self._processes.get(voter.incarnation)
        if other is process:
            return True
        if other is None:
            return False
        sampled_ns = other.shell.replied.get(process)
        if sampled_ns is None or sampled_ns < process.decided_from_ns - CLOCKS_KNOWN_NS:
            return False
        return self._is_near(process, other) and not self._rate_is_proved(process, voter)

    def _is_near(self, process: Process, other: Process) -> bool:
        # The iteration may stall after it reads the clocks. Samples include their error, so the limit is Δ/2.
        late_ns = process.clock.elapsed_ns() - process.decided_from_ns + 50 * MS
        mine = process.clock.recent_walls(late_ns)
        theirs = other.clock.recent_walls(CLOCKS_KNOWN_NS + late_ns)
        # Our elapsed clock extrapolates the sample, so allow for its drift against the peer's wall clock.
        carried_ns = CLOCKS_KNOWN_NS + late_ns
        rates = process.clock.rates_since(process.world.now - carried_ns)
        slack_ns = 4 * MS + carried_ns * max(abs(other.clock.wall_ppb - rate) for rate in rates) // PPB
        return any(abs(a - b) <= self._delta_ns // 2 + slack_ns for a in mine for b in theirs)

    def _rate_is_proved(self, process: Process, voter: Member) -> bool:
        """Return whether the process's samples proved a rate difference above rho.

        The error estimate is pessimistic: it assumes the widest samples, a third of the span apart.
        """
        other = self._processes.get(voter.incarnation)
        peer = process.node.clock._peers.get(voter.incarnation)
        if other is None or peer is None:
            return False
        apart_ppb = abs(other.clock.rate_ppb - process.clock.rate_ppb)
        if apart_ppb <= RHO_PPB:
            return False
        beats = peer._rate_samples
        moments = [beat.low_ns for beat in beats if beat.high_ns < process.decided_from_ns]
        if len(moments) < 2:
            return False
        since_ns = process.clock.true_ns(moments[0])
        if since_ns < max(process.clock.rate_since_ns, other.clock.rate_since_ns):
            return False
        width_ns = max(beat.high_ns - beat.low_ns for beat in beats)
        span_ns = moments[-1] - moments[0]
        error_ppb = 7 * width_ns * PPB // max(1, span_ns)
        return apart_ppb * 9 // 10 > RHO_PPB + error_ppb
