"""Injects seeded process faults into a cluster under load, then checks the history.

For a longer run: `python -m tests.e2e.chaos --seconds 120 --seed 7`. The seed does not control scheduling, so a
run cannot be replayed exactly.
"""

from __future__ import annotations

import argparse
import asyncio
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from random import Random

from tests.e2e.cluster import Cluster, NodeProcess
from tests.e2e.load import HeldLocks, Load, Sessions

BETWEEN_S = 0.2
"""The mean pause between faults."""

Fault = Callable[["Chaos", NodeProcess], Awaitable[None]]


class Chaos:
    """Injects faults that never lose a majority: a killed node rejoins before the next fault."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster = cluster
        self.rng = Random(seed)
        self.summary: list[str] = []

    async def inject(self) -> None:
        """Inject one fault and wait for full recovery."""
        fault = self.rng.choice(FAULTS)
        node = self.rng.choice(self.cluster.nodes)
        self.summary.append(f"{fault.__name__} {node.place}")
        await fault(self, node)
        await self.cluster.wait_healthy()

    async def pass_time(self, least_s: float, most_s: float) -> None:
        await asyncio.sleep(self.rng.uniform(least_s, most_s))


async def killed(chaos: Chaos, node: NodeProcess) -> None:
    node.kill()
    await chaos.pass_time(0, 1.5)
    node.start()


async def killed_twice(chaos: Chaos, node: NodeProcess) -> None:
    """Kill the node again while it is rejoining."""
    await killed(chaos, node)
    await chaos.pass_time(0, 2.5)
    await killed(chaos, node)


async def leader_killed(chaos: Chaos, node: NodeProcess) -> None:
    await killed(chaos, await chaos.cluster.leader())


async def terminated(chaos: Chaos, node: NodeProcess) -> None:
    node.terminate()
    assert await node.ended(30) == 0
    node.start()


async def leader_terminated(chaos: Chaos, node: NodeProcess) -> None:
    await terminated(chaos, await chaos.cluster.leader())


async def paused(chaos: Chaos, node: NodeProcess) -> None:
    await node.pause()
    await chaos.pass_time(0.1, 2)
    node.resume()


async def leader_paused(chaos: Chaos, node: NodeProcess) -> None:
    await paused(chaos, await chaos.cluster.leader())


async def two_paused(chaos: Chaos, node: NodeProcess) -> None:
    """Pause a majority, then resume its nodes one by one."""
    both = chaos.cluster.others(node)
    chaos.rng.shuffle(both)
    for one in both:
        await one.pause()
    await chaos.pass_time(0.5, 2)
    for one in both:
        one.resume()
        await chaos.pass_time(0, 0.5)


async def paused_while_another_rejoins(chaos: Chaos, node: NodeProcess) -> None:
    other = chaos.rng.choice(chaos.cluster.others(node))
    await killed(chaos, other)
    await chaos.pass_time(0, 1.5)
    await paused(chaos, node)


FAULTS: tuple[Fault, ...] = (
    killed,
    killed_twice,
    leader_killed,
    terminated,
    leader_terminated,
    paused,
    leader_paused,
    two_paused,
    paused_while_another_rejoins,
)


async def run_chaos(cluster: Cluster, seed: int, seconds: float) -> list[str]:
    """Run for `seconds`, which must be below the longest lease. Check the history and return a summary."""
    chaos = Chaos(cluster, seed)
    await cluster.wait_healthy()
    until_s = time.monotonic() + seconds
    async with Sessions(cluster.addresses, cluster.token) as sessions:
        async with Load(sessions, wait=2) as load:
            kept = HeldLocks(sessions)
            await kept.take(5)
            while time.monotonic() < until_s:
                await chaos.inject()
                recovered = time.monotonic()
                await load.every_key_granted_since(recovered, load.lease + load.wait + 5)
                await chaos.pass_time(0, 2 * BETWEEN_S)
            await kept.still_held()
            await kept.release_all()
        load.check_history()
    return [*chaos.summary, f"{len(load.grants)} grants, {load.indeterminate} requests without an answer"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=60)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ticketing-chaos-") as folder:
        cluster = Cluster(Path(folder) / "cluster")
        cluster.start()
        try:
            print(*asyncio.run(run_chaos(cluster, arguments.seed, arguments.seconds)), sep="\n")
        except BaseException:
            print(cluster.logs())
            raise
        finally:
            cluster.end()


if __name__ == "__main__":
    main()
