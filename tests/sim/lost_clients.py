"""A late phase of some runs: freeze clients that have many waiters, and check what that costs the others."""

from tests.sim.history.calls import Call
from tests.sim.world import MS, S, Violation
from ticketing.protocol.fields import SHARED

KEY = b"sale"
LEASE = 1


def freeze_waiting_clients(scenario, clients) -> None:
    world, rng = scenario.world, scenario.world.rng
    if world.chance(0.5):
        return
    healthy, *lost = clients
    permits = rng.choice((0, 0, 3 if scenario.swarm.weights else 1))

    def start(client, **options) -> Call:
        keys, limit = rng.choice((((KEY,), 0), ((KEY,), 0), ((KEY,), SHARED), ((b"basket", KEY), 0)))
        if permits or options:
            keys, limit = (KEY,), permits
        call = client.start(Call(keys, limit, permits or 1, **{"lease": LEASE, **options}))
        world.run(world.now + 20 * MS)
        return call

    holder = rng.choice(clients)
    held = start(holder, hold_ns=None)
    scenario.until(lambda: held.token, 5 * S)
    term = serving_term(scenario)
    calls = [start(client) for client in (*lost, *rng.choices(clients, k=8))]
    last = start(healthy, hold_ns=None, lease=30)
    for client in lost:
        client.suspend()
    if holder is healthy:
        healthy.release(held)
    world.run(world.now + (LEASE + 1) * S)
    in_time = bool(last.token)

    newcomer = start(healthy)
    for client in lost:
        client.resume()
    world.run(world.now + S)
    skipped = [call for call in calls if not call.outcome]
    healthy.release(last)
    scenario.until(lambda: all(call.outcome for call in (*calls, newcomer)), 2 * S)
    if term is None or serving_term(scenario) is not term:
        return  # A late stop has changed the leader, which may add to the bound.
    if not in_time:
        raise Violation("lost clients cost one lease", f"{last} behind {len(lost)} frozen clients")
    tokens = [call.token for call in (last, *skipped, newcomer)]
    if tokens != sorted(tokens) or not all(call.token for call in calls):
        raise Violation("a paused client keeps its position", f"{[*calls, newcomer]}")


def serving_term(scenario):
    """Return an object that stands for the serving leader's term, or None."""
    leader = scenario.leader()
    return leader and leader.node.leadership.serving
