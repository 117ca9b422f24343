"""The sale benchmark sells, checks and reports correctly. No test here judges speed."""

import asyncio

import pytest

from benchmarks.results import Results
from benchmarks.sale import block, frozen, tables
from benchmarks.sale.measure import EQUAL, HOT, IDLE_S, PART, WORKERS, Shape, measure, open_fleet
from benchmarks.sale.recipes import BLOCK, RECIPES, ROW_LOCK, Recipe
from benchmarks.sale.shop import sell
from benchmarks.systems.ours import Standalone
from tests.support.needs import need_mysqlclient, need_namespaces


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
        run_sale(database, node, Recipe(buy, ""))


@pytest.mark.slow
def test_the_worker_freezes_inside_its_transaction(database, node):
    (pause_s,) = frozen.pauses_s(database, node, BLOCK, 1)
    assert pause_s > frozen.LIMIT_S / 2


@pytest.mark.slow
@pytest.mark.exhaustive
def test_both_releases_sell_on_both_databases():
    need_namespaces()
    need_mysqlclient()
    block.run(results := Results(), 1, 2)
    assert [run["rate"] > 0 for run in results.content["blocks"]] == [True] * 11


def test_the_block_is_compared_within_its_database_and_round():
    results = Results()
    for recipe, rates in {
        block.ROW_LOCK: (500, 400),
        block.RELEASED: (100, 40),
        block.CURRENT: (200, 120),
    }.items():
        for number, rate in enumerate(rates):
            run = {"shape": EQUAL.name, "recipe": recipe, "round": number}
            results.add("blocks", block.PART, run | {"database": "mysql", "rate": rate})
            results.add("blocks", block.PART, run | {"database": "postgres", "rate": 1})
    row = "| Block | 160 (120 to 200) | 0.35 (0.30 to 0.40) | 2.50 (2.00 to 3.00) |"
    assert row in block.table(results, "mysql")


def test_the_tables_keep_shapes_fleets_and_the_hot_item_apart():
    results = Results()
    for shape, recipe, workers, rates in [
        (EQUAL, ROW_LOCK, WORKERS, (800, 700, 600)),
        (EQUAL, BLOCK, WORKERS, (400, 280, 360)),
        (HOT, ROW_LOCK, WORKERS, (200, 100, 250)),
        (HOT, BLOCK, WORKERS, (400, 300, 450)),
        (HOT, BLOCK, 100, (100, 100, 100)),
    ]:
        for number, rate in enumerate(rates):
            run = {
                "shape": shape.name,
                "recipe": recipe.name,
                "workers": workers,
                "round": number,
                "rate": rate,
            }
            run |= {"first_item_rate": rate / 5, "max_us": 9000, "overtaken_percent": 7, "page_us": 2000}
            results.add("sales", PART, run)
    results.add("pauses", frozen.PART, {"recipe": BLOCK.name, "pause_s": 2.61})
    assert f"| {BLOCK.title} | 1 | 2.6 |" in tables.frozen(results)
    assert tables.headline(results).splitlines() == [
        f"| One hot item | {BLOCK.title} | {ROW_LOCK.title} |",
        "| --- | --- | --- |",
        "| Sales of that item a second | 80 | 40 |",
        "| Longest wait, ms | 9 | 9 |",
        "| Buyers overtaken, % | 7 | 7 |",
        "| Another page's query, ms | 2 | 2 |",
    ]
    assert "| 360 (280 to 400) | 0.50 (0.40 to 0.60) | 9 |" in tables.of_shape(results, EQUAL)
    assert f"| {HOT.name} | {BLOCK.title} | 100 | 0.50 (0.40 to 1.00) |" in tables.fleets(results)
    assert "changed hands 80 times" in tables.key_capacity(results).replace("\n", " ")
