"""Late phases of some runs: calls queue on a paused key, and must get it in that order afterwards."""

from tests.sim.history.calls import Call
from tests.sim.lost_clients import serving_term
from tests.sim.world import MS, S, Violation
from ticketing.protocol.fields import PERMITS_MAX, SHARED, WAIT_MAX
from ticketing.protocol.reports.controls import Action, Change

NAME = "deploy/web"
KEYS = (NAME.encode(),)
PAUSE_S = 3


def queue_behind_a_pause(scenario, operator) -> None:
    """The pause ends by a command or by its time, sometimes under another leader."""
    world, rng = scenario.world, scenario.world.rng
    clients = [scenario.new_lock_client() for _ in range(3)]
    world.run(world.now + 4 * S)  # The fault phase may have left dead links and stale clock samples.
    is_pool, is_timed = world.chance(0.5), world.chance(0.3)
    pause = rng.choice((Change(Action.PAUSE, NAME), Change(Action.PAUSE, "deploy/", prefix=True)))
    if is_pool:
        operator.require([Change(Action.SET, NAME, limit=3)])
    operator.require([pause._replace(for_s=PAUSE_S) if is_timed else pause])
    term, calls = serving_term(scenario), []
    for _ in range(8):
        limit = rng.choice((PERMITS_MAX, 2, 4) if is_pool else (0, 0, SHARED))
        weight = rng.choice((1, 2)) if is_pool else 1
        calls.append(rng.choice(clients).start(Call(KEYS, limit, weight, lease=30)))
        world.run(world.now + 20 * MS)
    if term is not None and serving_term(scenario) is term and world.chance(0.5):
        for client in clients:
            client.patient = True
        scenario.operator.command(scenario.leader(), "transfer", lambda operations: operations.transfer(None))
    is_calm = term is not None and serving_term(scenario) is term
    world.run(world.now + S)
    term = serving_term(scenario)
    if not is_timed:
        operator.require([pause._replace(action=Action.RESUME)])
    scenario.until(lambda: all(call.outcome for call in calls), (PAUSE_S + 5) * S)
    if is_calm and term is not None and serving_term(scenario) is term:  # A late stop can change the leader.
        _check_order("waiters keep their order through a pause", calls)


def lapse_behind_a_pause(scenario, operator) -> None:
    """The first call's client stalls while its longest request times out, and the pause ends meanwhile."""
    world = scenario.world
    for client in scenario.clients:
        client.vanish(power=False)
    for client in scenario.lock_clients:
        client.generating = False
    stalled, other = scenario.new_lock_client(), scenario.new_lock_client()
    world.run(world.now + 2 * S)
    operator.require([Change(Action.PAUSE, NAME)])
    term, began_ns = serving_term(scenario), world.now
    calls = [stalled.start(Call(KEYS, lease=30, renews=True))]
    world.run(began_ns + 10 * S)
    calls += [other.start(Call(KEYS, lease=30)) for _ in range(3)]
    world.run(began_ns + (WAIT_MAX - 2) * S)
    stalled.suspend()
    world.run(began_ns + WAIT_MAX * S + 500 * MS)
    operator.require([Change(Action.RESUME, NAME)])
    world.run(world.now + 500 * MS)
    stalled.resume()
    scenario.until(lambda: all(call.outcome for call in calls), 5 * S)
    if term is not None and serving_term(scenario) is term:
        _check_order("a lapsed call keeps its position", calls)


def _check_order(rule: str, calls: list[Call]) -> None:
    tokens = [call.token for call in calls]
    if 0 in tokens or tokens != sorted(tokens):
        raise Violation(rule, f"{[(call.outcome, call.token) for call in calls]}")
