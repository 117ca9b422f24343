"""Measure how long a restarted follower takes to receive a million locks, and the delays that clients see.

A client acquires and releases every 10 ms throughout.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import signal
import time

import uvloop

from benchmarks.figure import Figure, print_figures
from benchmarks.rawclient import connect_to_leader
from benchmarks.sizing import acquire_frame, ask_many
from benchmarks.support.cluster import Serving, serving
from ticketing import TicketBroker

LOCKS = 1_000_000 - 1_000
"""The default key limit, less the keys for that client."""
INTERVAL_S = 0.01
POLL_S = 0.2
WITHIN_S = 120.0


async def measure(cluster: Serving, count: int, settle_s: float) -> list[Figure]:
    """`settle_s` after the snapshot are included, for the stalls from freeing memory."""
    await ask_many(
        await connect_to_leader(cluster.addresses, cluster.token), count, acquire_frame, answered=True
    )
    follower, waits_s, terms = cluster.followers[0], [], set()

    async def lock(key: str) -> None:
        asked = time.monotonic()
        async with broker.lock(key):
            waits_s.append(time.monotonic() - asked)

    async def call() -> None:
        for number in itertools.count():
            tasks.create_task(lock(f"probe-{number}"))
            await asyncio.sleep(INTERVAL_S)

    async def follower_votes() -> bool:
        statuses = await asyncio.to_thread(cluster.dev.statuses)
        terms.update(one.raft.term for one in statuses.values() if one.role in ("leader", "follower"))
        status = statuses.get(follower.name)
        return status is not None and status.role == "follower" and (status.locks.held or 0) >= count

    async with TicketBroker(cluster.addresses, token=cluster.token) as broker, asyncio.TaskGroup() as tasks:
        await broker.wait_ready(WITHIN_S)
        await follower_votes()
        calling = tasks.create_task(call())
        follower.send(signal.SIGKILL)
        await asyncio.to_thread(follower.process.wait)
        follower.start()
        began = time.monotonic()
        async with asyncio.timeout(WITHIN_S):
            while not await follower_votes():
                await asyncio.sleep(POLL_S)
        took_s = time.monotonic() - began
        await asyncio.sleep(settle_s)
        await follower_votes()
        calling.cancel()
    return [
        Figure(f"Restarted follower votes again, {count:,} locks", took_s, "s"),
        Figure("Slowest acquire meanwhile", max(waits_s) * 1000, "ms"),
        Figure("Elections meanwhile", len(terms) - 1),
    ]


def figures(quick: bool) -> list[Figure]:
    with serving() as cluster:
        return uvloop.run(measure(cluster, *((1_000, 0.1) if quick else (LOCKS, 5.0))))


if __name__ == "__main__":
    argparse.ArgumentParser(description=__doc__).parse_args()
    print_figures(figures(quick=False))
