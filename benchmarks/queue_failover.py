"""Measure how fast a long queue of `broker.lock()` callers on one key returns after the leader crashes."""

import asyncio
import contextlib
import itertools
import logging
import signal
import tempfile
import time
from pathlib import Path

import uvloop

from benchmarks.figure import Figure
from tests.support.cluster import Cluster, NodeProcess, wait_status
from tests.support.waiting import until_async
from ticketing import TicketBroker

WAITERS = 20_000
BROKERS = 10
WAVES = 50
WAVE_GAP_S = 0.02
"""Order is promised only between waiters that arrive at least this far apart."""


async def wait_for_queue(nodes: list[NodeProcess], length: int) -> int:
    """Wait until one of `nodes` serves a queue of this length, and return its term."""

    async def term() -> int | None:
        for node in nodes:
            status = await node.status()
            if status and status["serving"] and status["locks"]["waiting"] >= length:
                return int(status["raft"]["term"])
        return None

    return await until_async(term, f"{length} requests wait", 30)


async def recovery(cluster: Cluster, waiters: int) -> list[Figure]:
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
        leader.signal(signal.SIGKILL)
        await wait_for_queue(cluster.others(leader), waiters)
        recovered_s = time.monotonic() - started
        await holder.release()
    new_term = int((await wait_status(await cluster.leader()))["raft"]["term"])
    overtaken = sum(
        wave < latest for wave, latest in zip(served, itertools.accumulate(served, max), strict=True)
    )
    return [
        Figure(f"{len(served):,} waiters queue again after SIGKILL of the leader", recovered_s, "s"),
        Figure("Extra elections meanwhile", new_term - old_term - 1),
        Figure("Waiters overtaken", overtaken),
    ]


def figures(quick: bool) -> list[Figure]:
    logging.disable(logging.WARNING)  # Every broker reports the lost leader.
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(Path(directory, "cluster"))
        try:
            cluster.start()
            return uvloop.run(recovery(cluster, 100 if quick else WAITERS))
        finally:
            cluster.end()
