"""Measure a busy key and twelve holders behind each sample balancer, while one of two gateways' hosts stays dead.

benchmarks/tables/details.md describes the workload. It needs root, nftables, HAProxy and nginx.
"""

import asyncio
import time

from benchmarks.figure import Figure
from tests.gateway.balancers import FILES
from tests.gateway.hosts import Callers, Hosts, running_hosts

KEY = "busy"
BUYERS, HOLDERS = 8, 12
HOLD_S, LEASE_S = 0.02, 5
WARM_UP_S, BEFORE_S, SETTLE_S, AFTER_S = 2, 15, 20, 46
"""The last period covers two of nginx's attempts to use the dead host again."""


async def sales_per_second(callers: Callers, seconds: float) -> float:
    sold, began_s = callers.rounds[KEY], time.monotonic()
    await asyncio.sleep(seconds)
    return (callers.rounds[KEY] - sold) / (time.monotonic() - began_s)


async def measure(hosts: Hosts, name: str, scale: float) -> list[Figure]:
    with hosts.balancer(name) as api:
        callers = Callers(api, LEASE_S)
        async with callers.session, asyncio.TaskGroup() as tasks:
            for number in range(HOLDERS):
                tasks.create_task(callers.hold(f"held/{number}", LEASE_S / 3))
            for _ in range(BUYERS):
                tasks.create_task(callers.buy(KEY, HOLD_S))
            await asyncio.sleep(WARM_UP_S)
            before = await sales_per_second(callers, BEFORE_S * scale)
            await asyncio.to_thread(hosts.cut_off)
            settling = await sales_per_second(callers, SETTLE_S * scale)
            after = await sales_per_second(callers, AFTER_S * scale)
            callers.running = False
    hosts.reconnect()
    return [
        Figure(f"{name}: the busy key with both gateways", before, "sales/s"),
        Figure(f"{name}: share of that rate in the first {SETTLE_S} s", settling / before),
        Figure(f"{name}: share of that rate in the next {AFTER_S} s", after / before),
        Figure(f"{name}: lost locks and failed releases", len(callers.failures)),
    ]


def figures(quick: bool) -> list[Figure]:
    scale = 0.05 if quick else 1
    with running_hosts() as hosts:
        return [figure for name in FILES for figure in asyncio.run(measure(hosts, name, scale))]
