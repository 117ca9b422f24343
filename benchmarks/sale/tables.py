"""The tables of benchmarks/tables/sale.md."""

from functools import partial

from benchmarks.figure import NOT_MEASURED, Runs, markdown, ratio, values, with_range
from benchmarks.results import Results
from benchmarks.sale.measure import EQUAL, HOT, PLAN, Shape
from benchmarks.sale.recipes import RECIPES, ROW_LOCK, VARIANTS, Recipe


def _runs(results: Results, shape: Shape) -> dict[Recipe, Runs]:
    groups = results.grouped("sales", "shape", "recipe")
    return {recipe: runs for recipe in PLAN if (runs := groups.get((shape.name, recipe.name)))}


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
        if recipe in RECIPES
    ]
    return markdown(["Recipe", "Sales/s", "Ratio", *columns], rows)


def variants(results: Results) -> str:
    groups = _runs(results, EQUAL)
    rows = [
        [recipe.title, with_range(values(runs, "rate")), ratio(runs, groups[baseline])]
        for recipe, baseline in VARIANTS.items()
        if (runs := groups.get(recipe))
    ]
    return markdown(["Fenced block", "Sales/s", "Ratio to that database's row lock"], rows)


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


SALE_BLOCKS = {
    "sale-equal": partial(of_shape, shape=EQUAL),
    "sale-hot": partial(of_shape, shape=HOT),
    "sale-variants": variants,
    "sale-idle-page": idle_page,
}
