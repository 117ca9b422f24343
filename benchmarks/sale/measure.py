"""A closed loop of buyers, and a shopper who loads another page through the same pool."""

import asyncio
import contextlib
import gc
import os
import random
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import asyncpg
import uvloop

from benchmarks.figure import percentile
from benchmarks.load import Grant, summarize
from benchmarks.plan import running
from benchmarks.results import Results
from benchmarks.sale.recipes import MYSQL_ROW_LOCK, RECIPES, VARIANTS, Recipe
from benchmarks.sale.shop import Order, Worker, checked_orders, other_page_s, restock
from benchmarks.support.delayed_network import one_ms_apart
from benchmarks.systems.postgres import Postgres
from benchmarks.systems.system import System

PART = "sale"
BUYERS, CONNECTIONS, WORKERS = 64, 10, 8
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
PLAN = dict.fromkeys(RECIPES, (EQUAL, HOT)) | dict.fromkeys((*VARIANTS, MYSQL_ROW_LOCK), (EQUAL,))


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
    items, fleet = await restock(pool, range(2 * BUYERS)), []
    async with contextlib.AsyncExitStack() as stack:
        for _ in range(size):
            lock = await stack.enter_async_context(system.asynchronous(recipe.client))
            fleet.append(Worker(pool, lock))
        await asyncio.gather(
            *(
                recipe.buy(fleet[number % size], Order(item, lambda: None))
                for number, item in enumerate(items)
            )
        )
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


async def _sell(results: Results, systems: Mapping[str, System], rounds: int, seconds: float) -> None:
    # On MySQL, each buyer and the other page need a thread.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(BUYERS + 1))
    async with contextlib.AsyncExitStack() as stack:
        pools = {
            name: await stack.enter_async_context(systems[name].pool(CONNECTIONS, IDLE_S))
            for name in {recipe.database for recipe in PLAN}
        }
        for number in range(rounds):
            common = {
                "round": number,
                "seconds": seconds,
                "idle_page_us": await idle_page_us(pools[Postgres.name]),
            }
            for recipe in list(PLAN)[:: -1 if number % 2 else 1]:
                async with open_fleet(
                    pools[recipe.database], systems[recipe.system], recipe, WORKERS
                ) as fleet:
                    for shape in PLAN[recipe]:
                        stats = await measure(fleet, recipe, shape, seconds)
                        labels = {"shape": shape.name, "recipe": recipe.name}
                        results.add("sales", PART, labels | common | stats)
                        title = f"{number + 1}/{rounds} {shape.name}, {recipe.name}"
                        print(f"{title}: {stats['rate']:,.0f}/s", flush=True)


def run(results: Results, rounds: int, seconds: float) -> None:
    """Measure each recipe, in reversed order every other round."""
    names = (name for recipe in PLAN for name in (recipe.database, recipe.system))
    with one_ms_apart() as network, running(names, results, network) as systems:
        os.environ["SSL_CERT_FILE"] = os.devnull  # redis-py would load all public CAs for each connection.
        uvloop.run(_sell(results, systems, rounds, seconds))
