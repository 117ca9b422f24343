"""An operator who changes pools and pauses through the admin API while the faults go on."""

import asyncio
import time
from collections.abc import Callable
from random import Random

from tests.processes.chaos.cluster import ChaosCluster
from tests.processes.workload.controls import Confirmed
from tests.processes.workload.workers import POOLS, STORED_POOL
from ticketing.common.units import NEVER_NS
from ticketing.operate.api_client.controls import PATH, request_body
from ticketing.protocol.reports.controls import Action, Change

PAUSED = (("hot-0", False), ("hot-", True), ("seat-0", False), ("seat-1", True), (STORED_POOL, False))
"""Keys and prefixes, each with whether it is a prefix."""
CHANGED_POOLS = ("pool-3", STORED_POOL)
"""The callers of the first state a limit, and those of the second do not."""
REASON = "chaos"
REPEAT_S = 0.2


class ControlOperator:
    """Makes one change at a time, and repeats it until the cluster confirms it."""

    def __init__(self, cluster: ChaosCluster, seed: int, note: Callable[[str], None]) -> None:
        self.changes: list[Confirmed] = []
        self._cluster = cluster
        self._rng = Random(f"controls {seed}")
        self._note = note
        self._finishing = asyncio.Event()

    async def create_pools(self) -> None:
        """Give each pool its full limit."""
        for name in CHANGED_POOLS:
            await self._change(Change(Action.SET, name, limit=POOLS[name]))

    async def run(self) -> None:
        """Set and lift controls until `finish`, and return when none restricts a client.

        At most one pause is in force, so that the other keys show whether the cluster serves.
        """
        rng = self._rng
        while not self._finishing.is_set():
            name, (key, prefix) = rng.choice(CHANGED_POOLS), rng.choice(PAUSED)
            lower = Change(Action.SET, name, limit=rng.randint(2, POOLS[name]))
            disable = Change(Action.DISABLE, name, REASON, slot=rng.randrange(lower.limit))
            pause = Change(Action.PAUSE, key, REASON, prefix)
            for change in (lower, disable, pause):
                await self._change(change)
            await self._wait(rng.choice((0.5, 2, 6)))
            await self._change(pause._replace(action=Action.RESUME))
            await self._wait(rng.uniform(0, 3))
            await self._change(disable._replace(action=Action.ENABLE))
            await self._change(lower._replace(limit=POOLS[name]))
            await self._wait(rng.uniform(0, 3))

    def finish(self) -> None:
        self._finishing.set()

    async def _wait(self, seconds: float) -> None:
        if not self._finishing.is_set():
            await asyncio.sleep(seconds)

    async def _change(self, change: Change) -> None:
        self.changes.append(Confirmed(change, time.monotonic_ns(), NEVER_NS))
        body = request_body(change)
        while True:
            leader = self._cluster.leader()
            if leader is not None and await self._cluster.post(leader, PATH, body) == 200:
                break
            await asyncio.sleep(REPEAT_S)
        self.changes[-1] = self.changes[-1]._replace(confirmed_ns=time.monotonic_ns())
        self._note(f"controls: {body}")
