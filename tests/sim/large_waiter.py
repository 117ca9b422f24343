"""A late phase of some runs: small calls keep a semaphore busy, and a call for most of its permits must get through."""

from tests.sim.history.calls import Call
from tests.sim.lost_clients import serving_term
from tests.sim.world import MS, S, Violation

POOL = (b"gpus",)
LIMIT = 8
SMALL_CALLS = 24
EVERY_NS = 30 * MS
HOLD_NS = 100 * MS
"""Three small calls overlap at any time, so the large one fits only if the later ones wait for it."""


def send_a_large_call_into_a_stream(scenario, clients) -> None:
    world, rng = scenario.world, scenario.world.rng
    term = serving_term(scenario)

    def start(weight: int, **options) -> Call:
        call = Call(POOL, LIMIT, weight=weight, **{"lease": 30, "hold_ns": HOLD_NS, **options})
        rng.choice(clients).start(call)
        world.run(world.now + EVERY_NS)
        return call

    for _ in range(4):
        start(1)
    large = start(rng.choice((LIMIT - 1, LIMIT)))
    later = [start(rng.choice((1, 1, 2))) for _ in range(SMALL_CALLS)]
    scenario.until(lambda: all(call.outcome for call in (large, *later)), 5 * S)
    world.run(world.now + 2 * HOLD_NS)

    # The next large call can never fit, and nothing is released when it gives up.
    holder = start(1, hold_ns=None)
    leaving = start(LIMIT, wait=2)
    behind = start(2)
    scenario.until(lambda: leaving.outcome, 3 * S)
    world.run(world.now + 50 * MS)
    clients[0].release(holder)

    if term is None or serving_term(scenario) is not term:
        return  # A late stop has changed the leader.
    if not large.token or any(0 < call.token < large.token for call in later):
        raise Violation("small calls do not starve a large one", f"{large} behind {later}")
    if not behind.token:
        raise Violation("the queue moves when a large waiter leaves", f"{behind} behind {leaving}")
