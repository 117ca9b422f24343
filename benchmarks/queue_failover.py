"""Measure how fast a long queue returns after a leader change, or compare two revisions' throughput.

    python -m benchmarks.queue_failover [--waiters N]    # Recovery, with `broker.lock()` callers on one key.
    python -m benchmarks.queue_failover --against REV    # Throughput of this tree's nodes relative to REV's.

Three nodes and the client share the machine.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import logging
import signal
import statistics
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import uvloop

from benchmarks.figure import Figure, print_figures
from benchmarks.rawclient import pairs_per_s
from tests.support.cluster import PROJECT, Cluster, NodeProcess, checkout, wait_status
from tests.support.waiting import until_async
from ticketing import TicketBroker

WAITERS = 20_000
BROKERS = 10
WAVES = 50
WAVE_GAP_S = 0.02
"""Order is promised only between waiters that arrive at least this far apart."""
WORKLOADS = {"1 worker": (1, 1), "64 workers, own keys": (64, 64), "64 workers, 4 keys": (64, 4)}


@contextlib.contextmanager
def running(program: Path = PROJECT) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory, "cluster"), program=program)
        try:
            cluster.start()
            yield cluster
        finally:
            cluster.end()


async def wait_for_queue(nodes: list[NodeProcess], length: int) -> int:
    """Wait until one of `nodes` serves a queue of this length, and return its term."""

    async def term() -> int | None:
        for node in nodes:
            status = await node.status()
            if status and status["serving"] and status["locks"]["waiting"] >= length:
                return int(status["raft"]["term"])
        return None

    return await until_async(term, f"{length} requests wait", 30)


async def recovery(cluster: Cluster, waiters: int, stop: signal.Signals) -> list[Figure]:
    leader = await cluster.wait_healthy()
    served: list[int] = []

    async def wait(broker: TicketBroker, wave: int) -> None:
        async with broker.lock("sale", wait=200, lease=30):
            served.append(wave)

    async with contextlib.AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        brokers = [
            await stack.enter_async_context(TicketBroker(cluster.addresses, token=cluster.token))
            for _ in range(BROKERS)
        ]
        holder = await brokers[0].acquire("sale", 10, 250, 0)
        for wave in range(WAVES):
            queued = waiters * (wave + 1) // WAVES
            for number in range(waiters * wave // WAVES, queued):
                tasks.create_task(wait(brokers[number % BROKERS], wave))
            old_term = await wait_for_queue([leader], queued)
            await asyncio.sleep(WAVE_GAP_S)
        started = time.monotonic()
        leader.signal(stop)
        await wait_for_queue(cluster.others(leader), waiters)
        recovered_s = time.monotonic() - started
        await holder.release()
    new_term = int((await wait_status(await cluster.leader()))["raft"]["term"])
    overtaken = sum(
        wave < latest for wave, latest in zip(served, itertools.accumulate(served, max), strict=True)
    )
    return [
        Figure(f"{len(served):,} waiters queue again after {stop.name} of the leader", recovered_s, "s"),
        Figure("Extra elections meanwhile", new_term - old_term - 1),
        Figure("Waiters overtaken", overtaken),
    ]


async def steady_state(before: Cluster, after: Cluster, revision: str, rounds: int) -> list[Figure]:
    """Alternate short runs on both clusters, so that the machine's drift affects them equally."""
    await asyncio.gather(before.wait_healthy(), after.wait_healthy())
    rows = []
    for name, (workers, keys) in WORKLOADS.items():
        rates: dict[Cluster, list[float]] = {before: [], after: []}
        for number in range(rounds):
            for cluster in (before, after) if number % 2 else (after, before):
                rates[cluster].append(
                    await pairs_per_s(cluster.addresses, cluster.token, workers, keys, 0.25)
                )
        low, median, high = statistics.quantiles(new / old for old, new in zip(*rates.values(), strict=True))
        rows.append(
            Figure(f"Throughput relative to {revision}, {name} (quartiles {low:.2f} to {high:.2f})", median)
        )
    return rows


def compare_with(revision: str, rounds: int) -> list[Figure]:
    with running(checkout(revision)) as before, running() as after:
        return uvloop.run(steady_state(before, after, revision, rounds))


def recoveries(waiters: int, *stops: signal.Signals) -> Iterator[Figure]:
    logging.disable(logging.WARNING)  # Every broker reports the lost leader.
    for stop in stops:
        with running() as cluster:
            yield from uvloop.run(recovery(cluster, waiters, stop))


def figures(quick: bool) -> Iterator[Figure]:
    return recoveries(100 if quick else WAITERS, signal.SIGKILL)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--waiters", type=int, default=WAITERS)
    parser.add_argument("--against", metavar="REV", help="compare throughput with this git revision")
    parser.add_argument("--rounds", type=int, default=30, help="pairs of runs per workload")
    options = parser.parse_args()
    print_figures(
        compare_with(options.against, options.rounds)
        if options.against
        else recoveries(options.waiters, signal.SIGTERM, signal.SIGKILL)
    )


if __name__ == "__main__":
    main()
