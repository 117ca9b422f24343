"""The last phase of some runs: end the domain under load, form a new one, and check its quarantine."""

from __future__ import annotations

from tests.sim.clients.behaviour import Behaviour
from tests.sim.world import MS, S, Violation

RESTART_EVERY = 6
"""One seed in this many has the phase."""
FORMS_WITHIN_NS = 60 * S
ENDINGS = (["stop"], ["stop"], ["kill"], ["kill"], ["stop", "kill"], ["stop", "kill", "power"])


def restart_cluster(scenario) -> None:
    """Restart twice. The second restart may interrupt the first quarantine."""
    world = scenario.world
    holder = Behaviour.well_behaved(world)
    holder.prefix, holder.keys, holder.abandon, holder.leases = (
        b"held",
        1_000,
        1.0,
        (world.rng.choice((3, 20)),),
    )
    scenario.new_client(holder)
    world.run(world.now + 500 * MS)
    for _ in range(2):
        _end_domain(scenario)
        world.run(world.now + world.rng.choice((100 * MS, 1 * S, 6 * S)))
        _form_domain(scenario)
        world.run(world.now + 50 * MS)
        _check_quarantine(scenario)
        world.run(world.now + world.rng.choice((0, 3 * S)))


def _end_domain(scenario) -> None:
    world, processes = scenario.world, scenario.running()
    world.rng.shuffle(processes)
    if len(processes) > 1 and world.chance(0.1):
        processes.pop()  # A survivor reports its bound from memory.
    endings = world.rng.choice(ENDINGS)
    for process in processes:
        scenario.machines[process.machine].retired = True
        ending = world.rng.choice(endings)
        if ending == "stop":
            process.stop(force=True)
        else:
            process.kill(power=ending == "power")
        world.run(world.now + world.rng.choice((0, 5 * MS, 700 * MS)))


def _form_domain(scenario) -> None:
    earlier = set(scenario.invariants.domains)
    for machine in scenario.machines.values():
        machine.retired = False
        machine.clock.set_wall(0)
        scenario.start(machine)
    proposer = scenario.running()[0]

    def formed() -> bool:
        states = [process.node.state for process in scenario.running()]
        if all(state is not None and state.domain.domain_id not in earlier for state in states):
            return True
        if len(scenario.invariants.domains) == len(earlier):
            proposer.call(lambda: proposer.node.form(first=False, first_token=0))
        return False

    scenario.until(formed, FORMS_WITHIN_NS)
    if not formed() or len(scenario.invariants.domains) != len(earlier) + 1:
        raise Violation("progress", "the restarted cluster did not form exactly one domain")


def _check_quarantine(scenario) -> None:
    history = scenario.history
    for process in scenario.running():
        state = process.node.state
        end_ns = process.clock.true_ns(state.quarantine_stamp_ns + state.domain.quarantine_s * S)
        ends = [(hold, history.end_ns(hold)) for hold in history.holds]
        ends += [(call, call.until_ns) for call in history.calls if call.token not in history.revoked]
        for hold, until_ns in ends:
            if hold.token < state.domain.first_token and until_ns > end_ns:
                raise Violation(
                    "quarantine outlasts old leases", f"{process.name} at {end_ns / S:.3f}: {hold}"
                )
