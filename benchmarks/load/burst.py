"""The burst workload: thousands of simultaneous acquires on a few keys, timed until all are served."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Sequence

from benchmarks.load.order import Order
from benchmarks.load.stats import RunStats, summarize
from benchmarks.systems.processes import cpu_ns
from benchmarks.systems.system import AsyncClient


async def run_burst(client: AsyncClient, requests: int, keys: int, pids: Sequence[int]) -> RunStats:
    """`requests` acquires at once, spread over `keys`; each releases as soon as it is granted."""
    orders = [Order() for _ in range(keys)]
    latencies: list[float] = []

    async def ask(number: int) -> None:
        order = orders[number % keys]
        turn = order.asked()
        grant = await client.acquire(f"burst-{number % keys}")
        latencies.append(time.perf_counter() - began)
        order.granted(turn)
        await client.release(grant)

    began, server_ns, client_ns = time.perf_counter(), cpu_ns(pids), time.process_time_ns()
    async with asyncio.TaskGroup() as group:
        for number in range(requests):
            group.create_task(ask(number))
    took_s = time.perf_counter() - began
    server_ns, client_ns = cpu_ns(pids) - server_ns, time.process_time_ns() - client_ns
    overtaken = sum(order.overtaken for order in orders)
    return summarize(latencies, requests, took_s, server_ns, client_ns, overtaken)
