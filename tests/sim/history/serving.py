"""Records when each node was the serving leader. The timing rules depend on it."""

from tests.server.locks.inspection import is_starved
from tests.sim.world import MS, World
from ticketing.common.units import NEVER_NS
lazy from tests.sim.process import Process
lazy from ticketing.server.node.leader.state import ServingLeader

STALL_NS = 200 * MS
"""A leader runs every 50 ms, so a longer pause than this is a stall."""


class Period:
    """A period in which a node served in one term, with unchanged abilities and no stall."""

    __slots__ = ("ends", "from_ns", "gate", "lead", "to_ns")

    def __init__(self, lead: int, from_ns: int, to_ns: int, *, ends: bool, gate: bool) -> None:
        self.lead = lead
        self.from_ns = from_ns
        self.to_ns = to_ns
        self.ends = ends
        """The leader could expire leases: its clock rate was not in doubt, and it had proposal budget."""
        self.gate = gate
        """The clock gate was open."""

    def spans_ns(self, from_ns: int, to_ns: int) -> int:
        """Return the overlap with an interval."""
        return min(self.to_ns, to_ns) - max(self.from_ns, from_ns)


class Serving:
    """All serving periods of a run, by node address."""

    def __init__(self, within_ns: int) -> None:
        self.within_ns = within_ns
        """A leader that keeps serving for this long must have committed its earlier proposals."""
        self.nodes: dict[str, list[Period]] = {}
        self._long: list[tuple[Period, int]] | None = None
        """A cache of the periods of at least that length, each with the start of its term."""

    def add(self, node: str, period: Period) -> None:
        """Add a node's next period."""
        self.nodes.setdefault(node, []).append(period)
        self._long = None

    def expired_by(self, granted_ns: int, lasts_ns: int, carried_ns: int) -> int:
        """Return a time by which a lease that started no later than `granted_ns` has certainly been expired.

        A later leader's timestamp is no later than the start of its term, and at most `carried_ns` after the grant.
        """
        if self._long is None:
            began: dict[int, int] = {}
            for periods in self.nodes.values():
                for period in periods:
                    began.setdefault(period.lead, period.from_ns)
            self._long = [
                (period, began[period.lead])
                for periods in self.nodes.values()
                for period in periods
                if period.ends and period.to_ns - period.from_ns >= self.within_ns
            ]
        found = NEVER_NS
        for period, began_ns in self._long:
            over_ns = max(granted_ns, min(granted_ns + carried_ns, began_ns)) + lasts_ns
            by_ns = max(period.from_ns, over_ns) + self.within_ns
            if by_ns <= period.to_ns:
                found = min(found, by_ns)
        return found

    def could_grant(self, node: str, from_ns: int, to_ns: int) -> bool:
        """Return whether the node was able to grant a free key in this interval."""
        return any(
            period.ends and period.gate and period.spans_ns(from_ns, to_ns) >= self.within_ns
            for period in self.nodes.get(node, ())
        )

    def gate_was_open(self, node: str, from_ns: int, to_ns: int) -> bool:
        """Return whether the node served with an open gate throughout.

        The gate is not observed at the start of a period's first iteration, or in a term's last one.
        """
        return any(
            period.gate and period.from_ns <= from_ns and period.to_ns >= to_ns
            for period in self.nodes.get(node, ())
        )

    def led_throughout(self, node: str, from_ns: int, to_ns: int) -> bool:
        """Return whether the node served in one term throughout."""
        periods = self.nodes.get(node, ())
        before = {period.lead for period in periods if period.from_ns <= from_ns}
        return any(period.lead in before for period in periods if period.to_ns >= to_ns)


class ServingRecorder:
    """Builds `Serving` by observing simulated processes."""

    def __init__(self, world: World, serving: Serving) -> None:
        self._world = world
        self._serving = serving
        self._present: dict[Process, tuple[ServingLeader, Period]] = {}
        self._leads = 0

    def after_iteration(self, process: Process) -> None:
        """Observe a process after each of its iterations."""
        lead = process.node.lead
        if lead is not None and lead.serving:
            self._note(process, lead)
        elif process in self._present:
            del self._present[process]

    def _note(self, process: Process, lead: ServingLeader) -> None:
        now, manager = self._world.now, lead.lock_manager
        ends, gate = manager.expiry.rate_ok and not is_starved(manager), manager.gate_open
        present = self._present.get(process)
        number = -1
        if present is not None and present[0] is lead:
            period = present[1]
            if period.ends is ends and period.gate is gate and now - period.to_ns <= STALL_NS:
                period.to_ns = now
                return
            number = period.lead
        if number < 0:
            self._leads = number = self._leads + 1
        period = Period(number, now, now, ends=ends, gate=gate)
        self._present[process] = lead, period
        self._serving.add(process.node.local.spec.client, period)
