"""In some runs a minority stays faulty after healing. The majority must make full progress without it."""

from enum import Enum

from tests.sim.world import MS, S
lazy from tests.sim.scenario import Machine, Scenario


class LastingFault(Enum):
    """A fault that lasts until the end of the run."""

    OFF = "off"
    PAUSED = "paused"
    """The process is paused, but its kernel still acknowledges."""
    ISOLATED = "isolated"
    """The machine is partitioned from the other nodes, but not from clients."""
    MUTE = "mute"
    """Nothing that it sends reaches another node."""
    DEAF = "deaf"
    """Nothing that another node sends reaches it."""
    CLOCK = "clock"
    """Its wall clock is far off, so it cannot stay leader."""


class Unhealed:
    """The machines that stay faulty."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._faults: dict[str, LastingFault] = {}

    def choose(self) -> None:
        """Choose them when healing begins, leaving a majority of every relevant configuration."""
        scenario, world = self._scenario, self._scenario.world
        swarm = scenario.swarm
        if (
            swarm.standalone
            or swarm.form
            or swarm.row
            or scenario.membership.changed
            or not world.chance(0.5)
        ):
            return
        names = list(scenario.machines)
        world.rng.shuffle(names)
        most = world.rng.randint(1, (swarm.nodes - 1) // 2)
        chosen: list[str] = []
        for name in names:
            if len(chosen) < most and scenario.majority_alive() and self._leaves_majority([*chosen, name]):
                chosen.append(name)
        for name in chosen:
            fault = self._faults[name] = world.rng.choice(list(LastingFault))
            world.say(name, "not healed", fault.value)

    def _leaves_majority(self, without: list[str]) -> bool:
        return self._scenario.majority_stays(lambda process: process.machine in without)

    def stays_off(self, machine: Machine) -> bool:
        return self._faults.get(machine.name) is LastingFault.OFF

    def out(self, machine: str) -> bool:
        """Return whether the cluster must work without this machine."""
        return self._faults.get(machine, LastingFault.CLOCK) is not LastingFault.CLOCK

    def is_faulty(self, machine: str) -> bool:
        """Return whether this machine has any lasting fault, including a wrong clock."""
        return machine in self._faults

    def inject(self) -> None:
        """Inject the faults, after all other machines are healed."""
        scenario, rng = self._scenario, self._scenario.world.rng
        for name, fault in self._faults.items():
            machine = scenario.machines[name]
            others = [other for other in scenario.machines if other != name]
            match fault:
                case LastingFault.OFF:
                    if machine.process is not None:
                        machine.process.kill(power=True)
                    scenario.network.power_off(name)
                case LastingFault.PAUSED:
                    if machine.process is not None:
                        machine.process.freeze()
                case LastingFault.CLOCK:
                    machine.clock.set_wall(rng.choice((-1, 1)) * rng.choice((600 * MS, 5 * S, 3600 * S)))
                case _:
                    for other in others:
                        if fault is not LastingFault.DEAF:
                            scenario.network.sever(name, other)
                        if fault is not LastingFault.MUTE:
                            scenario.network.sever(other, name)
