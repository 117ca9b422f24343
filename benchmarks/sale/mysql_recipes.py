"""The row lock and the fenced block on MySQL. The driver blocks, so each buyer has a thread."""

import asyncio
from typing import Any

from benchmarks.sale.shop import Order, Worker
from ticketing.fencing import fenced_transaction


def sell(db: Any, order: Order, locking: str = "") -> None:
    with db.cursor() as cursor:
        cursor.execute(f"SELECT remaining FROM stock WHERE item = %s {locking}", [order.item])
        (remaining,) = cursor.fetchone()
        cursor.execute("UPDATE stock SET remaining = %s WHERE item = %s", [remaining - 1, order.item])
        order.on_lowered()
        cursor.execute("INSERT INTO orders VALUES (%s)", [order.item])


async def row_lock(worker: Worker, order: Order) -> None:
    def buy() -> None:
        with worker.pool.connection() as db:
            sell(db, order, "FOR UPDATE")
            db.commit()

    await asyncio.to_thread(buy)


async def fenced_block(worker: Worker, order: Order) -> None:
    def buy() -> None:
        lock = worker.lock(order.item)
        with fenced_transaction(lock, connect=worker.pool.connection) as (db, _):
            sell(db, order)

    await asyncio.to_thread(buy)
