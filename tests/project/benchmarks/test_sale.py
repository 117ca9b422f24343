"""The sale benchmark sells, checks and reports correctly. No test here judges speed."""

import asyncio

import pytest

from benchmarks.results import Results
from benchmarks.sale import frozen, tables
from benchmarks.sale.measure import EQUAL, HOT, IDLE_S, PART, Shape, measure, open_fleet
from benchmarks.sale.recipes import BLOCK, MYSQL_BLOCK, MYSQL_ROW_LOCK, RECIPES, ROW_LOCK, UNGUARDED, Recipe
from benchmarks.sale.shop import sell
from benchmarks.systems.mysql import MySQL
from benchmarks.systems.ours import Standalone
from tests.support.needs import need_mysqlclient


@pytest.fixture(scope="module")
def node():
    with Standalone() as server:
        yield server


def run_sale(database, node, recipe):
    async def run():
        async with database.pool(3, IDLE_S) as pool, open_fleet(pool, node, recipe, 2) as fleet:
            return await measure(fleet, recipe, Shape("", [[0]] * 4 + [[1]]), 1.2)

    return asyncio.run(run())


@pytest.mark.slow
@pytest.mark.parametrize(
    "recipe",
    [one for one in RECIPES if one.system in {ROW_LOCK.system, BLOCK.system}],
    ids=lambda one: one.name,
)
def test_each_recipe_sells_both_items_and_passes_the_check_of_the_stock(database, node, recipe):
    stats = run_sale(database, node, recipe)
    assert 0 < stats["first_item_rate"] < stats["rate"]


async def no_lock(worker, order):
    async with worker.pool.acquire() as db, db.transaction():
        await sell(db, order)


async def no_commit(worker, order):
    async with worker.pool.acquire() as db:
        await db.execute("BEGIN")
        await sell(db, order, "FOR UPDATE")
        await db.execute("ROLLBACK")


@pytest.mark.process
@pytest.mark.parametrize(
    ("buy", "message"), [(no_lock, "but its stock fell by"), (no_commit, "stored 0 orders")]
)
def test_a_wrong_recipe_gets_no_figure(database, node, buy, message):
    with pytest.raises(RuntimeError, match=message):
        run_sale(database, node, Recipe("", buy, ""))


@pytest.mark.slow
def test_the_worker_freezes_inside_its_transaction(database, node):
    (pause_s,) = frozen.pauses_s(database, node, BLOCK, 1)
    assert pause_s > frozen.LIMIT_S / 2


@pytest.mark.slow
@pytest.mark.exhaustive
def test_the_other_forms_of_the_block_sell(database, node):
    need_mysqlclient()
    with MySQL() as mysql:
        for server, recipe in ((database, UNGUARDED), (mysql, MYSQL_BLOCK), (mysql, MYSQL_ROW_LOCK)):
            assert run_sale(server, node, recipe)["first_item_rate"] > 0


def test_a_recipe_is_compared_within_its_shape_database_and_round():
    results = Results()
    for shape, recipe, rates in [
        (EQUAL, ROW_LOCK, (800, 700, 600)),
        (EQUAL, BLOCK, (400, 280, 360)),
        (EQUAL, UNGUARDED, (400, 350, 300)),
        (EQUAL, MYSQL_ROW_LOCK, (500, 400, 200)),
        (EQUAL, MYSQL_BLOCK, (100, 100, 100)),
        (HOT, ROW_LOCK, (200, 100, 250)),
    ]:
        for number, rate in enumerate(rates):
            run = {"shape": shape.name, "recipe": recipe.name, "round": number, "rate": rate}
            run |= {"first_item_rate": rate / 5, "max_us": 9000, "overtaken_percent": 7, "page_us": 2000}
            results.add("sales", PART, run)
    assert tables.of_shape(results, EQUAL).endswith("| 360 (280 to 400) | 0.50 (0.40 to 0.60) | 9 | 7 | 2 |")
    assert "| 200 (100 to 250) | 1 | 40 (20 to 50) |" in tables.of_shape(results, HOT)
    assert tables.variants(results).splitlines()[2:] == [
        "| With `commit_guard=False` | 350 (300 to 400) | 0.50 |",
        "| On MySQL | 100 | 0.25 (0.20 to 0.50) |",
    ]
