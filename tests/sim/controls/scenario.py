"""Runs with an operator who changes pools and pauses. They have their own seeds, from `FIRST_SEED` on.

Most are general runs with more faults of disks and links. The others are runs of the majority family.
"""

from tests.sim.clients.pool_client import PoolClient
from tests.sim.controls.operator import ControlOperator
from tests.sim.controls.paused_queue import lapse_behind_a_pause, queue_behind_a_pause
from tests.sim.invariants.controls import ControlChecks
from tests.sim.majority import MajorityScenario
from tests.sim.scenario import Scenario
from tests.sim.swarm import Swarm
from tests.sim.world import MS
from ticketing.protocol.releases import WEIGHTS

FIRST_SEED = 4 * 10**12
MAJORITY_EVERY = 13
"""One seed in this many recovers by a majority. Those runs are the longest."""
FULL_POOL_EVERY = 4
"""In one seed in this many, another client keeps the pool full."""
TEXT_OWNERS_EVERY = 9
"""In one seed in this many, some legacy acquires have two readings."""


def draw_scenario(seed: int, **options) -> Scenario:
    """Return the run of a seed."""
    kind = ControlledMajority if seed % MAJORITY_EVERY == MAJORITY_EVERY - 1 else ControlledScenario
    return kind(seed, **options)


def _add_operator(scenario: Scenario) -> ControlOperator:
    scenario.invariants.controls = checks = ControlChecks(scenario)
    scenario.has_cluster_id = scenario.world.chance(0.7)
    return ControlOperator(scenario, checks)


class ControlledScenario(Scenario):
    """The controls stay in force until the healed cluster has a leader, if necessary in a new domain."""

    def __init__(self, seed: int, **options) -> None:
        super().__init__(seed, **options)
        self.controls = _add_operator(self)
        if seed % FULL_POOL_EVERY == 1 and not self.swarm.tiny:
            client = self.new_lock_client(PoolClient)
            client.generating = True
            client.generate()
        # The recount of tiny limits does not know key sets.
        if seed % TEXT_OWNERS_EVERY == TEXT_OWNERS_EVERY - 1 and not self.swarm.tiny:
            self.behaviour.legacy = self.behaviour.text_owners = 0.5
        if self.world.chance(0.5):
            self.upgrade.unfinished_version = WEIGHTS
        # A node with a failed disk cannot save its state, so graceful stops could end a spared domain.
        if not self.swarm.spared and self.world.chance(0.4):
            self.faults.every(60, self._trouble_a_disk)
            self.history.bounds_are_wide = False  # A lease beyond the stored limits gets `B`.

    def _draw_swarm(self) -> Swarm:
        swarm = Swarm(self.world)
        swarm.pools = True
        swarm.lock_clients = 0 if swarm.tiny else max(1, swarm.lock_clients)
        return swarm

    def _trouble_a_disk(self) -> None:
        rng = self.world.rng
        if running := self.running():
            shell = rng.choice(running).shell
            if self.world.chance(0.5):
                shell.fail_disk(rng.choice((100, 700, 3000)) * MS)
            else:
                self.world.say(shell.process.name, "disk is slow")
                shell.disk_ns = (20 * MS, 300 * MS)

    def _heal(self) -> None:
        for process in self.running():
            process.shell.repair_disk()
        super()._heal()

    def _require_progress(self) -> None:
        if self._progress.leader_serves():
            self.controls.lift()
            self.until(self._progress.leader_serves, self.leader_within_ns)
        super()._require_progress()
        if self._can_fail_over() and self.world.chance(0.5):
            queue_behind_a_pause(self, self.controls)
        elif self.swarm.standalone and self.swarm.rates_hold and not (self.swarm.tiny or self.swarm.narrow):
            lapse_behind_a_pause(self, self.controls)  # Only a single node makes 255 s cheap.


class ControlledMajority(MajorityScenario):
    """No client meets the controls. Each recovered domain must have them."""

    def __init__(self, seed: int, **options) -> None:
        super().__init__(seed, **options)
        operator = _add_operator(self)
        operator.aimed, operator.every_ns = 0.0, max(operator.every_ns, 200 * MS)
