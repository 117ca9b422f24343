"""Runs that give each node a mix of lasting faults, and then make each node the leader in turn.

They have their own seeds, from `FIRST_SEED` on, and judge by the injected faults, never by the nodes' reports:
- A leader hands over only to a node that is strictly fitter.
- Leadership never returns to a node that gave it up.
- It ends at a node that could not hand over to a fitter one.
"""

from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from tests.sim.verdict import NOTICED_NS, VerdictScenario
from tests.sim.world import MS, WALL_START_NS, S, Violation
from ticketing.protocol.reports.audit import Code
from ticketing.server.node.clients.token_sync import ROLLOUT_NS

FIRST_SEED = 3 * 10**12
TURN_NS = 6 * S
"""A closed gate may have to last 3 s, and a node starts a transfer only every 2 s."""
VALID, EXPIRING, EXPIRED = range(3)
LEFT_MS = {VALID: 10**9, EXPIRING: 25_000, EXPIRED: -60_000}


class Faults(NamedTuple):
    clock: bool
    certificate: int
    tokens: bool
    disk: bool

    @property
    def severity(self) -> tuple[bool, int, bool]:
        """The faults, worst first."""
        return self.clock, self.certificate, self.tokens or self.disk

    def is_fitter_than(self, leader: Faults) -> bool:
        return not self.clock and self.severity < leader.severity


class FitnessScenario(VerdictScenario):
    def __init__(self, seed, **options) -> None:
        super().__init__(seed, **options)
        self._faults: dict[str, Faults] = {}
        self._gave_up: list[str] = []

    def run(self) -> None:
        world = self.world
        self.loop_profile.slow_down()
        self._require_full_redundancy()
        self._grants(lease_s=1)
        self._draw_mixes()
        for machine in self.machines.values():
            self._afflict(machine, self._faults[machine.name])
        world.run(world.now + ROLLOUT_NS)
        self._set_certificates()
        world.run(world.now + NOTICED_NS // 2)
        for process in self.running():
            self._watch_handovers(process)
        for name in self.machines:
            self._make_leader(name)
        self._check_history()

    def _draw_mixes(self) -> None:
        """Most clocks are right and some node has the newest tokens, or neither would be a fault."""
        rng, chance, names = self.world.rng, self.world.chance, list(self.machines)
        wrong_clocks = rng.sample(names, rng.randint(0, len(names) // 2))
        current = rng.choice(names)
        for name in names:
            self._faults[name] = Faults(
                clock=name in wrong_clocks,
                certificate=rng.choice(tuple(LEFT_MS)),
                tokens=name != current and chance(0.3),
                disk=chance(0.3),
            )
            self.world.say(name, "faults", str(self._faults[name]))

    def _afflict(self, machine, faults: Faults) -> None:
        node = machine.process.node
        if faults.clock:
            self._inject(self.world.rng.choice(("clock", "chrony")), machine, machine)
        if faults.disk:
            self._inject(self.world.rng.choice(("failed disk", "full disk")), machine, machine)
        if not faults.tokens:
            newest = replace(node.settings, token_revision=1, admin_secrets=("a new admin token",))
            machine.process.call(lambda: node.reload(newest))

    def _set_certificates(self) -> None:
        """Call this for each turn, so that an expiring certificate stays so. Like real ones, they differ a little."""
        now_ms = (WALL_START_NS + self.world.now) // MS
        for name, faults in self._faults.items():
            ends_ms = now_ms + LEFT_MS[faults.certificate] + self.world.between(0, 2_000)
            process = self.machines[name].process
            process.call(partial(process.node.certificate_checked, ends_ms))

    def _watch_handovers(self, process) -> None:
        log = process.shell.log

        def checked_log(level, event, **fields) -> None:
            log(level, event, **fields)
            if level == "audit" and fields["action"].code == Code.HANDOVER:
                self._check_handover(process.machine, fields["to"])

        process.shell.log = checked_log

    def _check_handover(self, leader: str, successor: str) -> None:
        if not self._faults[successor].is_fitter_than(self._faults[leader]):
            raise Violation("a successor is strictly fitter", f"{leader} to {successor}: {self._faults}")
        if successor in self._gave_up:
            raise Violation("leadership stays", f"{successor} again after {self._gave_up}: {self._faults}")
        self._gave_up.append(leader)

    def _make_leader(self, name: str) -> None:
        self._set_certificates()
        self._gave_up.clear()
        former = self.leader()
        former.call(lambda: former.node.transfer(name))
        self.world.run(self.world.now + TURN_NS)
        leader = self.leader().machine
        if any(other.is_fitter_than(self._faults[leader]) for other in self._faults.values()):
            raise Violation("an unfit leader hands over", f"{leader} still leads: {self._faults}")
