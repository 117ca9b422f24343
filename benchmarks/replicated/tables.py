"""The tables of the replicated systems."""

from __future__ import annotations

from collections.abc import Callable

from benchmarks.figure import NOT_MEASURED, Runs, markdown, median, number, ratio, values, with_range
from benchmarks.replicated.plan import LOADS, OURS, PURE, SPEED
from benchmarks.results import Results
from benchmarks.support.delayed_network import ROUND_TRIP_S

Grid = dict[str, dict[str, Runs]]
"""Runs by load or fault, and then by system."""


def speeds(results: Results) -> Grid:
    """Keep the number of groups that served each system best under each load."""
    grid: Grid = {}
    for (load, system, _), runs in results.grouped(SPEED, "workload", "system", "groups").items():
        row = grid.setdefault(load, {})
        row[system] = max(row.get(system, runs), runs, key=lambda each: median(each, "rate"))
    return grid


def gaps(results: Results) -> Grid:
    grid: Grid = {}
    for (fault, system), runs in results.grouped("gaps", "fault", "system").items():
        grid.setdefault(fault, {})[system] = runs
    return grid


def spread(title: str, grid: Grid, statistic: str, unit: float = 1) -> str:
    rows = [
        [name, *(with_range(values(runs, statistic, unit)) for runs in row.values())]
        for name, row in grid.items()
    ]
    return markdown([title, *next(iter(grid.values()), ())], rows)


def ratios(title: str, grid: Grid, statistic: str, ours: str = OURS.title) -> str:
    peers = [name for name in next(iter(grid.values()), ()) if name not in (OURS.title, PURE.title)]
    rows = [[name, *(ratio(row[ours], row[peer], statistic) for peer in peers)] for name, row in grid.items()]
    return markdown([title, *peers], rows)


def limits(results: Results) -> str:
    """A pair takes four round trips, and passing a key to a waiter takes two."""
    grid, rows = speeds(results), []
    for load in (each for each in LOADS if each.title in grid):
        trips, runs = 4 if load.callers == load.keys else 2, grid[load.title][OURS.title]
        ping_s = median(runs, "ping_us", 1e6)
        ideal, limit = (
            load.keys / (trips * trip_s + load.hold_ms / 1000) for trip_s in (ROUND_TRIP_S, ping_s)
        )
        rows.append(
            [load.title, *map(number, (ideal, ping_s * 1000, limit)), f"{median(runs, 'rate') / limit:.2f}"]
        )
    return markdown(
        ["Load", "Limit at 1 ms", "Measured round trip, ms", "Limit at that", "Our share of it"], rows
    )


def headline(results: Results) -> str:
    if not (rates := speeds(results)) or not (pauses := gaps(results)):
        return NOT_MEASURED
    systems = list(next(iter(pauses.values())))
    rows = [
        [f"{name}: {unit}", *(format(median(row[system], statistic), digits) for system in systems)]
        for grid, statistic, unit, digits in (
            (rates, "rate", "locks/s", ",.0f"),
            (pauses, "gap_s", "pause, s", ".2f"),
        )
        for name, row in grid.items()
    ]
    return markdown(["Three nodes", *systems], rows)


BLOCKS: dict[str, Callable[[Results], str]] = {
    "headline": headline,
    "replicated-ratios": lambda results: ratios("Our rate, as a ratio to", speeds(results), "rate"),
    "replicated-pure": lambda results: ratios(
        "In pure Python, as a ratio to", speeds(results), "rate", PURE.title
    ),
    "replicated-rates": lambda results: spread("Pairs a second", speeds(results), "rate"),
    "replicated-waits": lambda results: spread("p99 wait, ms", speeds(results), "p99_us", 1000),
    "replicated-limits": limits,
    "replicated-pauses": lambda results: spread("Pause, s", gaps(results), "gap_s"),
    "replicated-pause-ratios": lambda results: ratios("Our pause, as a ratio to", gaps(results), "gap_s"),
}
