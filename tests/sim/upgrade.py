"""Some runs begin with an unfinished upgrade, and raise the cluster version in the middle of their faults."""

from msgspec.structs import replace

from tests.sim.world import MS, Violation
from ticketing.protocol.releases import FINISHED, UNFINISHED
lazy from tests.sim.history.calls import Call
lazy from tests.sim.scenario import Machine, Scenario

CLUSTER_ID = "5eed" * 3


class Upgrade:
    """Plays `ticketing finish-upgrade`, which edits one `node.toml` after another and can be interrupted."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._world = scenario.world
        self._unfinished: list[Machine] = []
        self._finished_ns = -1
        self.unfinished_version = UNFINISHED

    def version_of(self, machine: Machine) -> int:
        """Return the cluster version in a machine's `node.toml`."""
        return self.unfinished_version if machine in self._unfinished else FINISHED

    def cluster_id_of(self, machine: Machine) -> str:
        """Return the cluster ID in a machine's `node.toml`, or ""."""
        return CLUSTER_ID if self._scenario.has_cluster_id and machine not in self._unfinished else ""

    def begin(self) -> None:
        """Call this before any process starts."""
        world = self._world
        self._unfinished = list(self._scenario.machines.values())
        at_ns = world.between(0, self._scenario.swarm.phase_ns)
        for machine in world.rng.sample(self._unfinished, world.rng.randint(1, len(self._unfinished))):
            at_ns += world.between(0, 500 * MS)
            world.after(at_ns, lambda machine=machine: self._finish(machine))

    def finish(self) -> None:
        """Run the command again, to its end."""
        for machine in list(self._unfinished):
            self._finish(machine)

    def _finish(self, machine: Machine) -> None:
        if machine not in self._unfinished:
            return
        self._unfinished.remove(machine)
        self._finished_ns = self._world.now
        self._world.say(machine.name, "finish-upgrade")
        if (process := machine.process) is not None and process.alive:
            process.call(lambda: self._reload(process.node, self.cluster_id_of(machine)))

    def _reload(self, node, cluster_id: str) -> None:
        node.reload(replace(node.settings, cluster_version=FINISHED, cluster_id=cluster_id))
        self._finished_ns = self._world.now

    def check(self, calls: list[Call]) -> None:
        """Only a call with a weight or without a limit gets `U`, and only before the last node has its new version."""
        for call in calls:
            is_new = call.weight > 1 or call.needs_pool
            if call.outcome == "U" and (not is_new or call.began_ns > self._finished_ns):
                raise Violation("a finished upgrade allows weights", f"{call}")
