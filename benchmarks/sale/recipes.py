"""The ways to keep the stock right. Each takes its connection as late as it can."""

from collections.abc import Awaitable, Callable
from contextlib import closing
from functools import partial
from typing import NamedTuple

from benchmarks.sale import mysql_recipes
from benchmarks.sale.shop import Order, Worker, sell
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.mysql import MySQL
from benchmarks.systems.ours import SEMAPHORE, ThreeNodes
from benchmarks.systems.postgres import Postgres
from benchmarks.systems.redis import Redis
from ticketing.fencing import fenced_transaction_async

PERMITS_PER_ITEM = 3
ONE_STATEMENT = """
    WITH sold AS (UPDATE stock SET remaining = remaining - 1 WHERE item = $1 AND remaining > 0 RETURNING item)
    INSERT INTO orders SELECT item FROM sold
"""


class Recipe(NamedTuple):
    """One row of the tables. `system` and `client` choose the workers' `lock`."""

    name: str
    buy: Callable[[Worker, Order], Awaitable[None]]
    title: str
    system: str = Postgres.name
    client: str = ""
    database: str = Postgres.name


async def row_lock(worker: Worker, order: Order) -> None:
    async with worker.pool.acquire() as db, db.transaction():
        await sell(db, order, "FOR UPDATE")


async def local_queue(worker: Worker, order: Order) -> None:
    async with worker.queues[order.item]:
        await row_lock(worker, order)


async def permits(worker: Worker, order: Order) -> None:
    with closing(await worker.lock(order.item, PERMITS_PER_ITEM).acquire()):
        await row_lock(worker, order)


async def fenced_block(worker: Worker, order: Order, **options: bool) -> None:
    lock, connect = worker.lock(order.item), worker.pool.acquire
    async with fenced_transaction_async(lock, connect=connect, **options) as (db, _):
        await sell(db, order)


async def advisory_lock(worker: Worker, order: Order) -> None:
    async with worker.pool.acquire() as db, db.transaction():
        await db.execute("SELECT pg_advisory_xact_lock(hashtextextended($1, 0))", order.item)
        await sell(db, order)


async def unfenced(worker: Worker, order: Order) -> None:
    async with worker.lock(order.item), worker.pool.acquire() as db, db.transaction():
        await sell(db, order)


async def one_update(worker: Worker, order: Order) -> None:
    await worker.pool.execute(ONE_STATEMENT, order.item)
    order.on_lowered()


ROW_LOCK = Recipe("row_lock", row_lock, "Row lock (`FOR UPDATE`)")
BLOCK = Recipe("fenced_block", fenced_block, "**ticketing's fenced block**", ThreeNodes.name)
RECIPES = (
    Recipe("one_update", one_update, "One conditional `UPDATE`"),
    ROW_LOCK,
    Recipe("local_queue", local_queue, "Row lock behind a queue in each worker"),
    Recipe(
        "permits",
        permits,
        f"**Row lock behind {PERMITS_PER_ITEM} ticketing permits**",
        ThreeNodes.name,
        SEMAPHORE,
    ),
    BLOCK,
    Recipe("advisory_lock", advisory_lock, "Advisory lock"),
    Recipe("redis", unfenced, "Redis lock, unfenced", Redis.name),
    Recipe("etcd", unfenced, "etcd lock, unfenced", Etcd.name),
)
UNGUARDED = Recipe(
    "unguarded", partial(fenced_block, commit_guard=False), "With `commit_guard=False`", ThreeNodes.name
)
MYSQL_BLOCK = Recipe("mysql", mysql_recipes.fenced_block, "On MySQL", ThreeNodes.name, database=MySQL.name)
MYSQL_ROW_LOCK = Recipe("mysql_row_lock", mysql_recipes.row_lock, "MySQL's row lock", database=MySQL.name)
VARIANTS = {UNGUARDED: ROW_LOCK, MYSQL_BLOCK: MYSQL_ROW_LOCK}
"""Other forms of the block, and the baseline of each."""
