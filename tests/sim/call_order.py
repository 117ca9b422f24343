"""A late phase of some runs: one client starts many calls together, and must be served in that order."""

from tests.sim.history.calls import Call
from tests.sim.world import MS, S, Violation

KEY = b"account"
CALLS = 12


def start_calls_together(scenario, warm_client) -> None:
    """Some calls are sent at once, and the others wait in the client's backlog or for its first connection."""
    world = scenario.world
    holder = warm_client.start(Call((KEY,), lease=30, hold_ns=None))
    scenario.until(lambda: holder.token, 5 * S)
    client = warm_client if world.chance(0.7) else scenario.new_lock_client()
    calls = []
    for _ in range(CALLS):
        if backlogged := world.chance(0.5):
            client.freeze()
        calls.append(client.start(Call((KEY,), lease=30)))
        world.run(world.now + MS // 100)
        if backlogged:
            client.thaw()
    world.run(world.now + 200 * MS)
    warm_client.release(holder)
    scenario.until(lambda: all(call.outcome for call in calls), 5 * S)
    tokens = [call.token for call in calls if call.token and call.attempts == 1]
    if tokens != sorted(tokens):
        raise Violation("a client's calls keep their order", f"{calls}")
