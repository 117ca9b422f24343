"""Compare the sales a second of `fenced_transaction` with a hand-written transaction inside a lock's block.

Both sell through psycopg, on three nodes and one PostgreSQL server on this machine. The server does not sync its log.
Each round runs both recipes, in alternating order, and gives one ratio.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import psycopg

from benchmarks.figure import Figure, print_figures
from benchmarks.support.cluster import serving
from tests.support.postgres import DATABASE, USER, Postgres, binaries
from ticketing import Lock, TicketBroker
from ticketing.fencing import (
    advance_marks,
    advance_marks_async,
    create_marks,
    fenced_transaction,
    fenced_transaction_async,
)

SELL = "INSERT INTO sales VALUES (1)"
WORKLOADS = {"1 buyer": ["a"], "8 buyers, 1 key": ["a"] * 8, "8 buyers, 8 keys": list("abcdefgh")}


def sell(lock: Lock, db: psycopg.Connection, *, fenced: bool) -> None:
    if fenced:
        with fenced_transaction(lock, db):
            db.execute(SELL)
    else:
        with lock as ticket, db.transaction():
            advance_marks(db, ticket)
            db.execute(SELL)


async def sell_async(lock: Lock, db: psycopg.AsyncConnection, *, fenced: bool) -> None:
    if fenced:
        async with fenced_transaction_async(lock, db):
            await db.execute(SELL)
    else:
        async with lock as ticket, db.transaction():
            await advance_marks_async(db, ticket)
            await db.execute(SELL)


def on_threads(
    new_broker: Callable[[], TicketBroker], url: str, keys: list[str], seconds: float, fenced: bool
) -> float:
    def buy(key: str, db: psycopg.Connection, end_s: float) -> int:
        sales = 0
        while time.monotonic() < end_s:
            sell(broker.lock(key), db, fenced=fenced)
            sales += 1
        return sales

    with contextlib.ExitStack() as stack:
        broker = stack.enter_context(new_broker())
        connections = [stack.enter_context(psycopg.connect(url, autocommit=True)) for _ in keys]
        threads = stack.enter_context(ThreadPoolExecutor(len(keys)))
        for length_s in (seconds / 5, seconds):  # The first pass warms up.
            began_s = time.monotonic()
            sales = sum(threads.map(partial(buy, end_s=began_s + length_s), keys, connections))
        return sales / (time.monotonic() - began_s)


def on_tasks(
    new_broker: Callable[[], TicketBroker], url: str, keys: list[str], seconds: float, fenced: bool
) -> float:
    async def buy(broker: TicketBroker, key: str, db: psycopg.AsyncConnection, end_s: float) -> int:
        sales = 0
        while time.monotonic() < end_s:
            await sell_async(broker.lock(key), db, fenced=fenced)
            sales += 1
        return sales

    async def run() -> float:
        async with contextlib.AsyncExitStack() as stack:
            broker = await stack.enter_async_context(new_broker())
            connect = partial(psycopg.AsyncConnection.connect, url, autocommit=True)
            buyers = [(key, await stack.enter_async_context(await connect())) for key in keys]
            for length_s in (seconds / 5, seconds):
                began_s = time.monotonic()
                sales = await asyncio.gather(*(buy(broker, *buyer, began_s + length_s) for buyer in buyers))
            return sum(sales) / (time.monotonic() - began_s)

    return asyncio.run(run())


def compare(name: str, measure: Callable[[bool], float], rounds: int) -> list[Figure]:
    rates: dict[bool, list[float]] = {False: [], True: []}
    for number in range(rounds):
        for fenced in (True, False) if number % 2 else (False, True):
            rates[fenced].append(measure(fenced))
    ratios = [block / by_hand for block, by_hand in zip(rates[True], rates[False], strict=True)]
    return [
        Figure.median(f"{name}, by hand", rates[False], "sales/s"),
        Figure.median(f"{name}, fenced_transaction", rates[True], "sales/s"),
        Figure.median(f"{name}, ratio", ratios, "times"),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.0, help="for each recipe in each round")
    options = parser.parse_args()
    if (found := binaries()) is None:
        parser.error("PostgreSQL is not installed; on Debian, run `apt-get install postgresql`")
    with contextlib.ExitStack() as stack:
        server = Postgres(found)
        stack.callback(server.stop)
        server.start()
        url = f"host={server.folder} dbname={DATABASE} user={USER}"
        with psycopg.connect(url) as db:
            create_marks(db)
            db.execute("CREATE TABLE sales (seat integer)")
        cluster = stack.enter_context(serving())
        new_broker = partial(TicketBroker, cluster.addresses, token=cluster.token)
        for style, run in (("Threads", on_threads), ("asyncio", on_tasks)):
            for name, keys in WORKLOADS.items():
                measure = partial(run, new_broker, url, keys, options.seconds)
                print_figures(compare(f"{style}, {name}", measure, options.rounds))


if __name__ == "__main__":
    main()
