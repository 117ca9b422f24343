"""Check that ten times the locks or waiters cost at most 15 times the CPU, and that no loop iteration takes 100 ms.

Each sample of each size has its own standalone node. All times are the node's CPU time. A busy machine lengthens even
that, through its caches, so the sizes take turns and the check judges the median of several samples.
"""

import argparse
import asyncio
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from statistics import median
from typing import NamedTuple

import uvloop

from benchmarks.figure import markdown, number
from benchmarks.rawclient import connect, owner
from benchmarks.sizing import HELD_S, WAIT_S, acquire_frame, ask_many
from benchmarks.support.cluster import Serving, serving
from benchmarks.systems.processes import cpu_ns
from ticketing.common.units import MS, SECOND
from ticketing.operate.api_client.client import fetch_status
from ticketing.operate.api_client.listing import fetch_locks
from ticketing.protocol import frames
from ticketing.protocol.reports.models import NodeStatus
from ticketing.server.shell.loop_stats import WINDOW_NS

RATIO_MAX = 15
ITERATION_MAX_MS = 100
SESSIONS = 4
POLL_S = 0.5
IDLE_NS = 15 * MS
"""A node that uses less CPU time than this between two polls has finished its work."""


class Cost(NamedTuple):
    """What one job took."""

    cpu_ms: float
    longest_iteration_ms: float


class Meter:
    """Measures jobs on one node."""

    def __init__(self, cluster: Serving) -> None:
        self.cluster = cluster
        self.costs: dict[str, Cost] = {}
        self._longest_ms = 0.0

    async def until(self, done: Callable[[NodeStatus], bool]) -> None:
        access, address = self.cluster.dev.access(), self.cluster.leader.spec.admin
        async with asyncio.timeout(120):
            while True:
                before_ns = self._cpu_ns()
                await asyncio.sleep(POLL_S)
                idle = self._cpu_ns() - before_ns < IDLE_NS
                status = await asyncio.to_thread(fetch_status, access, address, timeout_s=30)
                self._longest_ms = max(self._longest_ms, status.process.longest_turn_cpu_ms or 0)
                if idle and done(status):
                    return

    @asynccontextmanager
    async def job(self, name: str) -> AsyncIterator[None]:
        await asyncio.sleep(2 * WINDOW_NS / SECOND + 1)  # The node then reports no earlier iteration.
        self._longest_ms, before_ns = 0, self._cpu_ns()
        yield
        self.costs[name] = Cost((self._cpu_ns() - before_ns) / MS, self._longest_ms)

    def _cpu_ns(self) -> int:
        return cpu_ns([self.cluster.leader.pid])


def request(keys: list[bytes], ident: int) -> bytes:
    """Encode an acquire. With the owner 0, it is only a sign of life."""
    now_us = time.monotonic_ns() // 1000
    return frames.encode_w(WAIT_S if ident else 0, HELD_S, ident, keys, 0, now_us, now_us)


async def listing(meter: Meter, count: int) -> None:
    cluster = meter.cluster
    await ask_many(await connect(cluster.addresses[0], cluster.token), count, acquire_frame, answered=True)
    async with meter.job("List all locks"):
        found = asyncio.create_task(asyncio.to_thread(fetch_locks, cluster.dev.access(), "key", "", "", 0))
        await meter.until(lambda _: found.done())
    assert len(found.result().locks) == count


async def queue(meter: Meter, count: int) -> None:
    """Each waiter wants a key set of one event and its own seat."""
    cluster = meter.cluster
    sessions = [await connect(cluster.addresses[0], cluster.token) for _ in range(SESSIONS)]

    def show_life() -> None:
        for session in sessions:
            session.send(request([b"-"], 0))

    show_life()
    for seat in range(count + 1):
        sessions[seat % SESSIONS].send(request([b"event", b"seat/%d" % seat], owner()))
    await meter.until(lambda status: status.locks.waiting == count)
    async with meter.job("Revoke a holder, and skip its silent waiters"):
        await asyncio.to_thread(cluster.dev.expire, "event")
        await meter.until(lambda status: status.counters["lock_skipped"] == count)
    async with meter.job("Restore them when they answer"):
        show_life()
        await meter.until(lambda status: status.counters["lock_restored"] == count)
    await asyncio.to_thread(cluster.dev.expire, "event")
    await meter.until(lambda status: status.counters["lock_skipped"] == 2 * count - 1)
    async with meter.job("Drop them when they disconnect"):
        for session in sessions:
            session.close()
        await meter.until(lambda status: status.locks.waiting == 0)


def measure(size: int) -> dict[str, Cost]:
    costs: dict[str, Cost] = {}
    for jobs in (listing, queue):
        with serving(1) as cluster:
            meter = Meter(cluster)
            uvloop.run(jobs(meter, size))
        costs |= meter.costs
    return costs


class Growth(NamedTuple):
    """One job's samples at the two sizes, in the order in which they were taken."""

    small: list[Cost]
    large: list[Cost]

    @property
    def ratios(self) -> list[float]:
        return [large.cpu_ms / small.cpu_ms for small, large in zip(self.small, self.large, strict=True)]

    @property
    def longest_iteration_ms(self) -> float:
        return median(cost.longest_iteration_ms for cost in self.large)

    @property
    def passes(self) -> bool:
        return median(self.ratios) <= RATIO_MAX and self.longest_iteration_ms <= ITERATION_MAX_MS

    def cells(self) -> list[str]:
        times = [number(median(cost.cpu_ms for cost in costs)) for costs in self]
        ratio = f"{number(median(self.ratios))} ({number(min(self.ratios))} to {number(max(self.ratios))})"
        return [*times, ratio, number(self.longest_iteration_ms)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=95_000, help="the larger number of locks and of waiters")
    parser.add_argument("--samples", type=int, default=5, help="how often to measure each size")
    options = parser.parse_args()
    size = options.size
    pairs = [(measure(size // 10), measure(size)) for _ in range(options.samples)]
    jobs = {
        job: Growth([small[job] for small, _ in pairs], [large[job] for _, large in pairs])
        for job in pairs[0][0]
    }
    header = ["Job", f"CPU for {size // 10:,}, ms", f"CPU for {size:,}, ms", "Ratio", "Longest iteration, ms"]
    print(markdown(header, [[job, *growth.cells()] for job, growth in jobs.items()]))
    if not all(growth.passes for growth in jobs.values()):
        sys.exit(
            f"A median ratio exceeds {RATIO_MAX}, or an iteration {ITERATION_MAX_MS} ms. Profile that job."
        )


if __name__ == "__main__":
    main()
