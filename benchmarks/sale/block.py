"""The fenced block beside release 1.6.0's and a row lock, on PostgreSQL and on MySQL.

One process cannot import two releases, so each has a process that runs this module and sells on command.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import os
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import uvloop

import ticketing
from benchmarks.figure import markdown, ratio, values, with_range
from benchmarks.results import Results
from benchmarks.sale import measure as sale
from benchmarks.sale import mysql_recipes
from benchmarks.sale.recipes import Recipe, fenced_block, row_lock
from benchmarks.support.delayed_network import one_ms_apart
from benchmarks.systems.mysql import MySQL
from benchmarks.systems.ours import ThreeNodes
from benchmarks.systems.postgres import Postgres
from benchmarks.systems.processes import PROJECT, die_with_parent
from benchmarks.systems.system import System
from tests.support.cluster import checkout
from tests.support.mysql import mysqld

PART = "block"
VERSION, COMMIT = "1.6.0", "6fa27123"
ROW_LOCK, RELEASED, CURRENT = "Row lock", f"Block of {VERSION}", "Block"
RECIPES = {
    Postgres.name: {
        ROW_LOCK: row_lock,
        RELEASED: fenced_block,
        CURRENT: fenced_block,
        "Block with `commit_guard=False`": partial(fenced_block, commit_guard=False),
    },
    MySQL.name: {
        ROW_LOCK: mysql_recipes.row_lock,
        RELEASED: mysql_recipes.fenced_block,  # That release refuses idle_timeout on MySQL.
        CURRENT: partial(mysql_recipes.fenced_block, idle_timeout=sale.IDLE_S),
    },
}
SHAPES = {Postgres.name: sale.SHAPES, MySQL.name: (sale.EQUAL,)}


def run(results: Results, rounds: int, seconds: float) -> None:
    """Measure each recipe, in reversed order every other round."""
    if importlib.util.find_spec("MySQLdb") is None:
        sys.exit("The sale on MySQL needs mysqlclient. Run: .ci/install-packages && make mysqlclient")
    mysqld()  # Inside its namespace, the client host could not install it.
    with (
        one_ms_apart() as network,
        ThreeNodes(network.servers, network.prefix) as cluster,
        seller(PROJECT) as current,
        seller(checkout(COMMIT)) as released,
    ):
        for kind in (Postgres, MySQL):
            with kind(network.servers, network.prefix) as database:
                results.versions[kind.name] = database.version()
                for number in range(rounds):
                    for title in list(RECIPES[kind.name])[:: -1 if number % 2 else 1]:
                        sell = released if title == RELEASED else current
                        labels = {"database": kind.name, "recipe": title, "round": number, "seconds": seconds}
                        for shape, rate in sell(database, cluster, title, seconds).items():
                            results.add("blocks", PART, labels | {"shape": shape, "rate": rate})
                            print(
                                f"{number + 1}/{rounds} {kind.name}, {shape}, {title}: {rate:,.0f}/s",
                                flush=True,
                            )


def table(results: Results, database: str) -> str:
    groups = results.grouped("blocks", "database", "shape", "recipe")
    rows = [
        [
            shape.name,
            title,
            with_range(values(runs, "rate")),
            *(ratio(runs, groups[database, shape.name, other]) for other in (ROW_LOCK, RELEASED)),
        ]
        for shape in SHAPES[database]
        for title in RECIPES[database]
        if (runs := groups.get((database, shape.name, title)))
    ]
    return markdown(["Sale", "Recipe", "Sales/s", "Ratio to the row lock", f"Ratio to {VERSION}"], rows)


TABLES = {f"block-{database}": partial(table, database=database) for database in RECIPES}


@contextlib.contextmanager
def seller(source: Path) -> Iterator[Callable[..., dict[str, float]]]:
    """Yield a function that calls `_rates` in a process with the `ticketing` package of `source`."""
    command = [sys.executable, "-P", "-m", __name__]
    variables = os.environ | {"PYTHONPATH": f"{source}{os.pathsep}{PROJECT}"}
    with subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:

        def sell(*arguments: object) -> dict[str, float]:
            _send(process.stdin, arguments)
            return pickle.load(process.stdout)

        try:
            if (found := pickle.load(process.stdout)) != source:
                raise RuntimeError(
                    f"the seller imported ticketing from {found}, not {source}; check sys.path"
                )
            yield sell
        finally:
            process.kill()


def _send(pipe: Any, value: object) -> None:
    pickle.dump(value, pipe)
    pipe.flush()


async def _rates(database: System, cluster: System, title: str, seconds: float) -> dict[str, float]:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(sale.BUYERS + 1))
    recipe = Recipe(RECIPES[database.name][title], title)
    async with (
        database.pool(sale.CONNECTIONS, sale.IDLE_S) as pool,
        sale.open_fleet(pool, cluster, recipe, sale.WORKERS) as fleet,
    ):
        return {
            shape.name: (await sale.measure(fleet, recipe, shape, seconds))["rate"]
            for shape in SHAPES[database.name]
        }


if __name__ == "__main__":
    die_with_parent()
    _send(sys.stdout.buffer, Path(ticketing.__file__).parents[1])
    while True:
        _send(sys.stdout.buffer, uvloop.run(_rates(*pickle.load(sys.stdin.buffer))))
