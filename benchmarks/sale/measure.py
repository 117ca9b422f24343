"""A closed loop of buyers, and a shopper who loads another page through the same pool."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import NamedTuple

import asyncpg

from benchmarks.figure import percentile
from benchmarks.load import Grant, summarize
from benchmarks.results import Results
from benchmarks.sale.recipes import LOCAL_QUEUE, RECIPES, Recipe
from benchmarks.sale.shop import Order, Worker, checked_orders, other_page_s, restock
from benchmarks.systems.postgres import Postgres
from benchmarks.systems.system import System

PART = "sale"
BUYERS, CONNECTIONS, WORKERS = 64, 10, 8
FLEETS = (1, WORKERS, 100)
IN_EVERY_FLEET = tuple(one for one in RECIPES if one is LOCAL_QUEUE or one.system != Postgres.name)
"""The other recipes use only the shared pool, so the number of workers cannot change them."""
SECONDS, WARM_UP_S = 5.0, 0.4
IDLE_S = 5
PAGE_PAUSE_S = 0.02
IDLE_PAGES = 20
LATER_S = 0.005
"""Requests that are closer together than this can cross on the network, so neither overtakes the other."""


class Shape(NamedTuple):
    """`wanted` has the numbers of the items among which each buyer chooses. Item 0 is the hot one, if any is."""

    name: str
    wanted: Sequence[Sequence[int]]


EQUAL = Shape("Four equal items", [range(4)] * BUYERS)
HOT = Shape("One hot item", [[0]] * BUYERS + [[1], [2], [3], [4]])
SHAPES = (EQUAL, HOT)


def overtaken(grants: Sequence[Grant], begin: float) -> int:
    """Count the grants from `begin` on whose key went first to a request made at least `LATER_S` later."""
    latest: dict[str, float] = {}
    count = 0
    for key, asked, granted in sorted(grants, key=lambda grant: grant.granted):
        latest[key] = max(latest.get(key, asked), asked)
        count += granted >= begin and latest[key] - asked >= LATER_S
    return count


@contextlib.asynccontextmanager
async def open_fleet(
    pool: asyncpg.Pool, system: System, recipe: Recipe, size: int
) -> AsyncIterator[list[Worker]]:
    """Yield workers that already have the connections and leases for at least their share of the buyers."""
    # No worker gets more than all buyers, because redis-py's pool refuses a 101st connection.
    items = await restock(pool, range(min(max(size, 2 * BUYERS), size * len(HOT.wanted))))
    # Hundreds of TLS handshakes at once can time out on shared cores.
    connecting = asyncio.Semaphore(WORKERS)

    async def open_worker(own_items: Sequence[str]) -> Worker:
        async with connecting:
            worker = Worker(pool, await stack.enter_async_context(system.asynchronous(recipe.client)), IDLE_S)
            await asyncio.gather(*(recipe.buy(worker, Order(item, lambda: None)) for item in own_items))
            return worker

    async with contextlib.AsyncExitStack() as stack:
        fleet = await asyncio.gather(*(open_worker(items[number::size]) for number in range(size)))
        gc.collect()  # Otherwise this recipe would pay for the garbage of the previous one.
        yield fleet


async def measure(fleet: Sequence[Worker], recipe: Recipe, shape: Shape, seconds: float) -> dict[str, float]:
    """Run one sale, and check its stock. Each purchase goes to a random worker, as through a load balancer."""
    pool, grants, pages_us = fleet[0].pool, [], []
    items = await restock(pool, set().union(*shape.wanted))
    begin = time.monotonic() + WARM_UP_S
    end = begin + seconds

    async def buy(worker: Worker, item: str, asked: float) -> None:
        await recipe.buy(worker, Order(item, lambda: grants.append(Grant(item, asked, time.monotonic()))))

    async def repeat(choices: random.Random, wanted: Sequence[int]) -> None:
        while (asked := time.monotonic()) < end:
            await buy(choices.choice(fleet), items[choices.choice(wanted)], asked)
            await asyncio.sleep(0)  # The pool's first waiter gets the connection, and not this buyer again.

    async with asyncio.TaskGroup() as tasks:
        for number, wanted in enumerate(shape.wanted):
            tasks.create_task(repeat(random.Random(number), wanted))
        await asyncio.sleep(WARM_UP_S)
        while not pages_us or time.monotonic() < end:
            pages_us.append(await other_page_s(pool) * 1e6)
            await asyncio.sleep(PAGE_PAUSE_S)
    if (orders := await checked_orders(pool)) != len(grants):
        raise RuntimeError(
            f"{recipe.title} served {len(grants)} buyers, but stored {orders} orders; check its commit"
        )
    stats = {
        "first_item_rate": sum(key == items[0] and begin <= at < end for key, _, at in grants) / seconds,
        "overtaken_percent": 100 * overtaken(grants, begin) / sum(grant.granted >= begin for grant in grants),
        "page_us": percentile(pages_us, 50),
        "page_max_us": max(pages_us),
    }
    return summarize(grants, begin, seconds, {}) | {name: round(value, 1) for name, value in stats.items()}


async def idle_page_us(pool: asyncpg.Pool) -> int:
    """Return the median time of the other page while nobody buys."""
    await restock(pool, ())
    pages_s = []
    for _ in range(IDLE_PAGES):
        await asyncio.sleep(PAGE_PAUSE_S)
        pages_s.append(await other_page_s(pool))
    return round(percentile(pages_s, 50) * 1e6)


async def run(results: Results, systems: Mapping[str, System], rounds: int, seconds: float) -> None:
    """Measure each recipe whose system runs, in reversed order every other round."""
    plan = [(recipe, WORKERS) for recipe in RECIPES]
    plan += [(recipe, size) for size in FLEETS if size != WORKERS for recipe in IN_EVERY_FLEET]
    plan = [(recipe, size) for recipe, size in plan if recipe.system in systems]
    async with systems[Postgres.name].pool(CONNECTIONS, IDLE_S) as pool:
        for number in range(rounds):
            common = {"round": number, "seconds": seconds, "idle_page_us": await idle_page_us(pool)}
            for recipe, size in plan[:: -1 if number % 2 else 1]:
                async with open_fleet(pool, systems[recipe.system], recipe, size) as fleet:
                    for shape in SHAPES:
                        stats = await measure(fleet, recipe, shape, seconds)
                        labels = {"shape": shape.name, "recipe": recipe.name, "workers": size}
                        results.add("sales", PART, labels | common | stats)
                        title = f"{shape.name}, {recipe.name}, {size} workers"
                        print(f"{number + 1}/{rounds} {title}: {stats['rate']:,.0f}/s", flush=True)
