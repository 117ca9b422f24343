"""Measure the longest gap between grants while the leader fails.

Two loads run together: a new key every 10 ms, and eight workers that each hold the same key for 5 ms, again and again.
Each trial uses a new three-node cluster with TLS. As root, the hosts are 1 ms apart and the leader's can fall silent.
Otherwise the nodes run on loopback.
"""

import argparse
import asyncio
import contextlib
import itertools
import logging
import os
import signal
import time
from collections import Counter
from collections.abc import Sequence
from typing import Any

import uvloop

from benchmarks.load import HOLD_S
from benchmarks.results import Results
from benchmarks.support.delayed_network import DelayedNetwork, one_ms_apart
from benchmarks.systems.ours import ThreeNodes
from tests.support.waiting import until
from ticketing import TicketError

PART = "failover"
SIGTERM, SIGKILL, CUT = KINDS = "SIGTERM", "SIGKILL", "host cut off"
NEW_KEYS, QUEUE = LOADS = "New keys", "One key with a queue"
WORKERS = 8
INTERVAL_S = 0.01
GRANTS = 50
"""For each load, the number of grants before the fault, and of requests that are both sent and granted after it."""
WITHIN_S = 30.0
BEFORE_S = 0.05
"""How far before the fault to look for the last grant."""


def longest_gap(granted: Sequence[float], fault_at: float) -> float:
    """Return the longest time between consecutive grants, starting shortly before the fault."""
    ordered = sorted(granted)
    return max(after - before for before, after in itertools.pairwise(ordered) if after > fault_at - BEFORE_S)


async def outage(system: ThreeNodes, kind: str, network: DelayedNetwork | None) -> list[dict[str, Any]]:
    """Return a record for each load. A new key stays held until the end, to see whether it was lost."""
    grants: dict[str, list[tuple[float, float]]] = {load: [] for load in LOADS}
    errors: Counter[str] = Counter()
    over, leader = asyncio.Event(), system.leader()

    async def hold(load: str, key: str) -> None:
        asked = time.monotonic()
        try:
            async with lock(key):
                grants[load].append((asked, time.monotonic()))
                await (asyncio.sleep(HOLD_S) if load == QUEUE else over.wait())
        except TicketError:  # Leaving the block raises one if the lock was lost.
            errors[load] += 1

    async def call() -> None:
        for number in itertools.count():
            if over.is_set():
                return
            tasks.create_task(hold(NEW_KEYS, f"outage-{number}"))
            await asyncio.sleep(INTERVAL_S)

    async def work() -> None:
        while not over.is_set():
            await hold(QUEUE, "outage")

    async def grants_since(moment: float) -> None:
        await until(
            lambda: all(sum(asked > moment for asked, _ in grants[load]) >= GRANTS for load in LOADS),
            "both loads get grants",
            WITHIN_S,
        )

    async with system.asynchronous("") as lock, asyncio.TaskGroup() as tasks:
        for load in [call, *[work] * WORKERS]:
            tasks.create_task(load())
        await grants_since(0)
        fault_at = time.monotonic()
        if kind == CUT:
            network.silence(system.hosts[leader])
        else:
            system.processes[leader].signal(signal.Signals[kind])
            # After SIGTERM the leader serves on until its stop is approved, so the gap can come much later.
            await until(system.processes[leader].exited, "the leader exits", WITHIN_S)
        await grants_since(time.monotonic())
        gaps = {load: longest_gap([granted for _, granted in grants[load]], fault_at) for load in LOADS}
        over.set()
    return [
        {"kind": kind, "load": load, "gap_s": round(gaps[load], 4), "errors": errors[load]} for load in LOADS
    ]


def trial(kind: str, network: DelayedNetwork | None = None) -> list[dict[str, Any]]:
    if network:
        network.silence(None)
    with ThreeNodes(network.servers, network.prefix) if network else ThreeNodes() as system:
        return uvloop.run(outage(system, kind, network))


def run(results: Results, trials: int) -> None:
    logging.getLogger("ticketing").setLevel(logging.ERROR)  # The broker reports each lost leader.
    with one_ms_apart() if os.geteuid() == 0 else contextlib.nullcontext() as network:
        for _, kind in itertools.product(range(trials), KINDS if network else (SIGTERM, SIGKILL)):
            for record in trial(kind, network):
                results.add("failovers", PART, record)
                print(
                    f"{kind}, {record['load']}: {record['gap_s'] * 1000:.0f} ms, {record['errors']} errors",
                    flush=True,
                )


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=5, help="of each fault")
    run(Results(), parser.parse_args().trials)
