"""The tables of benchmarks/tables/sale.md, and the README's."""

from __future__ import annotations

from functools import partial

from benchmarks.figure import NOT_MEASURED, Runs, fill, markdown, median, number, ratio, values, with_range
from benchmarks.results import Results
from benchmarks.sale.measure import EQUAL, FLEETS, HOT, IN_EVERY_FLEET, SHAPES, WORKERS, Shape
from benchmarks.sale.recipes import BLOCK, PERMITS, RECIPES, ROW_LOCK, Recipe
from benchmarks.systems.redis import Redis

HEADLINE = (BLOCK, PERMITS, ROW_LOCK, *(recipe for recipe in RECIPES if recipe.system == Redis.name))
"""The columns of the README's table."""


def _runs(results: Results, shape: Shape, workers: int = WORKERS) -> dict[Recipe, Runs]:
    groups = results.grouped("sales", "shape", "workers", "recipe")
    return {recipe: runs for recipe in RECIPES if (runs := groups.get((shape.name, workers, recipe.name)))}


def of_shape(results: Results, shape: Shape) -> str:
    columns = {
        **({"Of the hot item, sales/s": ("first_item_rate", 1)} if shape is HOT else {}),
        "Longest wait, ms": ("max_us", 1000),
        "Overtaken, %": ("overtaken_percent", 1),
        "Other page, ms": ("page_us", 1000),
    }
    groups = _runs(results, shape)
    rows = [
        [
            recipe.title,
            with_range(values(runs, "rate")),
            ratio(runs, groups[ROW_LOCK]),
            *(with_range(values(runs, *column)) for column in columns.values()),
        ]
        for recipe, runs in groups.items()
    ]
    return markdown(["Recipe", "Sales/s", "Ratio", *columns], rows)


def fleets(results: Results) -> str:
    rows = [
        [
            shape.name,
            recipe.title,
            str(size),
            ratio(runs, _runs(results, shape)[ROW_LOCK]),
            number(median(runs, "max_us", 1000)),
            number(median(runs, "overtaken_percent")),
            with_range(values(runs, "page_us", 1000)),
        ]
        for shape in SHAPES
        for recipe in IN_EVERY_FLEET
        for size in FLEETS
        if (runs := _runs(results, shape, size).get(recipe))
    ]
    return markdown(
        ["Sale", "Recipe", "Workers", "Ratio", "Longest wait, ms", "Overtaken, %", "Other page, ms"], rows
    )


def idle_page(results: Results) -> str:
    if not (runs := _runs(results, EQUAL).get(ROW_LOCK)):
        return NOT_MEASURED
    return f"On an idle pool, the other page took {with_range(values(runs, 'idle_page_us', 1000))} ms."


def frozen(results: Results) -> str:
    groups = results.grouped("pauses", "recipe")
    rows = [
        [recipe.title, str(len(trials)), with_range(values(trials, "pause_s"), "{:.1f}".format)]
        for recipe in RECIPES
        if (trials := groups.get((recipe.name,)))
    ]
    return markdown(["Recipe", "Trials", "Pause, s"], rows)


def headline(results: Results) -> str:
    """The README's table. It uses only the `sale` part, so that all of its figures come from one run."""
    groups = _runs(results, HOT)
    if not (shown := [recipe for recipe in HEADLINE if recipe in groups]):
        return NOT_MEASURED
    statistics = {
        "Sales of that item a second": ("first_item_rate", 1),
        "Longest wait, ms": ("max_us", 1000),
        "Buyers overtaken, %": ("overtaken_percent", 1),
        "Another page's query, ms": ("page_us", 1000),
    }
    rows = [
        [title, *(f"{median(groups[recipe], *statistic):,.0f}" for recipe in shown)]
        for title, statistic in statistics.items()
    ]
    return markdown(["One hot item", *(recipe.title for recipe in shown)], rows)


def key_capacity(results: Results) -> str:
    if not (runs := _runs(results, HOT).get(BLOCK)):
        return NOT_MEASURED
    return fill(
        "In the [measured sale](../../benchmarks/tables/sale.md#one-hot-item), a fenced block ran three statements in"
        " PostgreSQL, and the network added 1 ms to each round trip. The hot key changed hands"
        f" {median(runs, 'first_item_rate'):.0f} times a second. Plan for half of that."
    )


SALE_BLOCKS = {
    "sale-equal": partial(of_shape, shape=EQUAL),
    "sale-hot": partial(of_shape, shape=HOT),
    "sale-workers": fleets,
    "sale-idle-page": idle_page,
}
