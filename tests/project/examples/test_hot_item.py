"""The FastAPI shop's permits keep buyers out of the database, and its stock stays right without them."""

import asyncio
import signal
from collections import Counter

import pytest

from tests.project.examples.python_shops import FASTAPI
from tests.project.examples.service import assert_quoted
from tests.project.examples.shop_rush import PATIENCE_S, open_shop
from tests.support.waiting import until, until_async
from ticketing import TicketBroker

PERMITS = 3
STOCK = 10


def test_the_guide_quotes_the_shop():
    assert_quoted("docs/guides/sell/hot-item.md", FASTAPI.cwd / "shop.py")


def buy(worker, buyers):
    return {buyer: asyncio.create_task(worker.request("POST", "/items/1/buy", buyer)) for buyer in buyers}


async def until_at_the_row(db, buyers):
    query = "SELECT count(*) FROM pg_locks WHERE NOT granted"
    await until(lambda: db.execute(query).fetchone() == (buyers,), f"{buyers} wait at the row", PATIENCE_S)


async def sell_past_the_leases(cluster, db, first, second):
    async def expired():
        return not (await broker.inspect("item:1")).holders

    purchases = buy(first, [1, 2, 3])
    await until_at_the_row(db, PERMITS)
    assert await second.request("POST", "/items/1/buy", 4) == 423
    first.signal(signal.SIGSTOP)
    async with TicketBroker.from_config(cluster.folder / "client.toml") as broker:
        await until_async(expired, "the permits expire", PATIENCE_S)
        purchases |= buy(second, [4, 5, 6])
        await until_at_the_row(db, 2 * PERMITS)
    first.signal(signal.SIGCONT)
    return purchases


async def sell_in_an_outage(cluster, db, first, second):
    for node in cluster.others():
        node.kill()
    purchases = buy(first, range(10, 15)) | buy(second, range(15, 20))
    await until_at_the_row(db, len(purchases))
    return purchases


@pytest.mark.process
async def test_the_stock_stays_right_when_permits_expire_and_in_an_outage(tmp_path):
    async with open_shop(FASTAPI, tmp_path) as (cluster, database, workers):
        db = database.connection
        db.execute("INSERT INTO items VALUES (1, %s)", [STOCK])
        for worker in workers:
            assert await worker.request("POST", "/items/2/buy", 1) == 404
        served = []
        for sell, expected in [(sell_past_the_leases, {201: 6}), (sell_in_an_outage, {201: 4, 409: 6})]:
            with db.transaction():  # Keeps the buyers at the row, so that all their sales overlap.
                db.execute("SELECT FROM items FOR UPDATE")
                purchases = await sell(cluster, db, *workers)
            answers = {buyer: await purchase for buyer, purchase in purchases.items()}
            assert Counter(answers.values()) == expected
            served += [(buyer,) for buyer, status in answers.items() if status == 201]
            assert db.execute("SELECT customer_id FROM item_orders ORDER BY 1").fetchall() == served
            assert db.execute("SELECT stock FROM items").fetchone() == (STOCK - len(served),)
