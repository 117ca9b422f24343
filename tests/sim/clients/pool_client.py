"""A `lock()` client that keeps the pool full, so that a change of the pool meets holders and waiters."""

from tests.sim.clients.lock_client import LockClient
from tests.sim.history.calls import Call
from tests.sim.world import MS
from ticketing.protocol.fields import PERMITS_MAX


class PoolClient(LockClient):
    def _draw_call(self) -> Call:
        rng = self.world.rng
        limit = rng.choice((PERMITS_MAX, PERMITS_MAX, PERMITS_MAX, 6, 4))
        return Call(
            (b"pool",), limit, rng.choice((1, 1, 2)), hold_ns=rng.randrange(600 * MS), other_limits=True
        )
