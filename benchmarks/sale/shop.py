"""The shop's tables, and what one of its workers does with them."""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import asyncpg

from ticketing.fencing import marks_schema

STOCK = 10**9
SCHEMA = """
    DROP TABLE IF EXISTS stock, orders, catalogue, ticketing_marks;
    CREATE TABLE stock (item varchar(64) PRIMARY KEY, remaining integer);
    CREATE TABLE orders (item text);
    CREATE TABLE catalogue AS SELECT 'Concert' AS title;
"""


class Order(NamedTuple):
    """One buyer's purchase."""

    item: str
    on_lowered: Callable[[], object]
    """Called once the stock is lowered, while the buyer still holds its locks."""


@dataclass
class Worker:
    """Has its own client of the lock service, and its own queue for each item."""

    pool: asyncpg.Pool
    lock: Callable[..., Any]
    queues: dict[str, asyncio.Lock] = field(default_factory=lambda: defaultdict(asyncio.Lock))


async def restock(pool: asyncpg.Pool, names: Iterable[object]) -> list[str]:
    """Create the tables again, and return the items. They are new, because etcd scans a key's deleted entries."""
    items = [f"item-{time.monotonic_ns()}-{name}" for name in names]
    await pool.execute(SCHEMA + marks_schema("postgresql" if isinstance(pool, asyncpg.Pool) else "mysql"))
    if items:
        await pool.execute("INSERT INTO stock VALUES " + ", ".join(f"('{item}', {STOCK})" for item in items))
    return items


async def sell(db: asyncpg.Connection, order: Order, locking: str = "") -> None:
    """Read the stock, lower it and insert the order. Without a lock, two buyers would write the same stock."""
    remaining = await db.fetchval(f"SELECT remaining FROM stock WHERE item = $1 {locking}", order.item)
    await db.execute("UPDATE stock SET remaining = $2 WHERE item = $1", order.item, remaining - 1)
    order.on_lowered()
    await db.execute("INSERT INTO orders VALUES ($1)", order.item)


async def other_page_s(pool: asyncpg.Pool) -> float:
    """Return the time of a page that needs a connection, but no lock."""
    began = time.monotonic()
    await pool.fetch("SELECT title FROM catalogue")
    return time.monotonic() - began


async def checked_orders(pool: asyncpg.Pool) -> int:
    """Return the number of orders, or raise RuntimeError if any item's stock disagrees with them."""
    rows = await pool.fetch(
        f"SELECT item, {STOCK} - remaining, (SELECT count(*) FROM orders WHERE item = stock.item) FROM stock"
    )
    for item, lowered, orders in rows:
        if lowered != orders:
            raise RuntimeError(
                f"{item} has {orders} orders, but its stock fell by {lowered}; check the recipe's lock"
            )
    return sum(orders for _, _, orders in rows)
