"""How long an item's sales pause when a worker freezes with an open transaction and several waiters."""

import asyncio
import contextlib
import multiprocessing
import os
import signal
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import asyncpg
import uvloop

from benchmarks.plan import running
from benchmarks.results import Results
from benchmarks.sale.recipes import RECIPES, Recipe
from benchmarks.sale.shop import Order, Worker, checked_orders, restock
from benchmarks.support.delayed_network import one_ms_apart
from benchmarks.systems.postgres import Postgres
from benchmarks.systems.processes import die_with_parent, wait_until
from benchmarks.systems.system import System

PART = "frozen"
LIMIT_S = 2
"""Every lease, and the database's limit on an idle transaction."""
BUYERS = 5
"""Of each worker."""
SALES = 2 * BUYERS
"""After this many sales of one worker, a fair queue has passed every waiter of the other."""
REST_S = 0.005
SURVIVOR, VICTIM = range(2)


class _Trial:
    """Two worker processes that sell one item."""

    def __init__(self, database: Postgres, system: System, recipe: Recipe, item: str) -> None:
        self._database, self._system, self._recipe, self._item = database, system, recipe, item
        self._sales = multiprocessing.RawArray("i", 2)
        self._sales_at_freeze = multiprocessing.RawValue("i")
        self._frozen_at = multiprocessing.RawValue("d")
        self.pause_s = multiprocessing.RawValue("d")

    def start(self, stack: contextlib.ExitStack) -> None:
        for role in (SURVIVOR, VICTIM):
            context = multiprocessing.get_context("fork")
            process = context.Process(target=lambda own: uvloop.run(self._work(own)), args=[role])
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)

    async def _work(self, role: int) -> None:
        die_with_parent()
        os.environ["SSL_CERT_FILE"] = os.devnull  # redis-py would load all public CAs for each connection.
        self._system.short_lease_s = LIMIT_S
        async with (
            self._database.pool(BUYERS, LIMIT_S) as pool,
            self._system.asynchronous(self._recipe.client) as lock,
        ):
            worker = Worker(pool, lock)
            await asyncio.gather(*(self._buy(worker, role) for _ in range(BUYERS)))

    async def _buy(self, worker: Worker, role: int) -> None:
        while not self.pause_s.value:
            await self._recipe.buy(worker, Order(self._item, partial(self._count, role)))
            await asyncio.sleep(REST_S)  # Without a queue, the same buyer would always win.

    def _count(self, role: int) -> None:
        self._sales[role] += 1
        if role == VICTIM and min(self._sales) > 2 * SALES:
            self._sales_at_freeze.value, self._frozen_at.value = self._sales[SURVIVOR], time.monotonic()
            signal.raise_signal(signal.SIGSTOP)
        elif (
            self._frozen_at.value
            and not self.pause_s.value
            and self._sales[role] >= self._sales_at_freeze.value + SALES
        ):
            self.pause_s.value = time.monotonic() - self._frozen_at.value


def pauses_s(database: Postgres, system: System, recipe: Recipe, count: int) -> list[float]:
    """Run trials at once, each on its own item. A pause lasts until the other worker has made `SALES` sales."""

    async def query(function: Callable[[asyncpg.Pool], Awaitable[Any]]) -> Any:
        async with database.pool(1, LIMIT_S) as pool:
            return await function(pool)

    items = uvloop.run(query(partial(restock, names=range(count))))
    trials = [_Trial(database, system, recipe, item) for item in items]
    with contextlib.ExitStack() as stack:
        for trial in trials:
            trial.start(stack)
        wait_until(
            lambda: all(one.pause_s.value for one in trials), "sales after the freeze", system.processes
        )
    uvloop.run(query(checked_orders))
    return [round(trial.pause_s.value, 2) for trial in trials]


def run(results: Results, trials: int) -> None:
    with one_ms_apart() as network, running((one.system for one in RECIPES), results, network) as systems:
        for recipe in RECIPES:
            for pause_s in pauses_s(systems[Postgres.name], systems[recipe.system], recipe, trials):
                results.add("pauses", PART, {"recipe": recipe.name, "pause_s": pause_s})
                print(f"{recipe.name}, a frozen holder: {pause_s} s", flush=True)
