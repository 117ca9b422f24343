"""The tables of the replicated systems."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from benchmarks.figure import NOT_MEASURED, Runs, markdown, median, number, ratio, values, with_range
from benchmarks.replicated.plan import FULL, LOADS, NO_HISTORY, OURS, PEERS, PURE, SPEED, Entrant
from benchmarks.results import Results
from benchmarks.support.delayed_network import ROUND_TRIP_S

Grid = dict[str, dict[str, Runs]]
"""Runs by load or fault, and then by system."""
CPU = "server_cpu_us"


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


def measured(grid: Grid, entrants: Iterable[Entrant]) -> list[str]:
    """Return the titles of the entrants that every row has."""
    return [each.title for each in entrants if all(each.title in row for row in grid.values())]


def spread(title: str, grid: Grid, statistic: str, unit: float = 1) -> str:
    systems = measured(grid, (OURS, PURE, *PEERS))
    rows = [
        [name, *(with_range(values(row[system], statistic, unit)) for system in systems)]
        for name, row in grid.items()
    ]
    return markdown([title, *systems], rows)


def ratios(title: str, grid: Grid, statistic: str, ours: str = OURS.title) -> str:
    peers = measured(grid, PEERS)
    rows = [[name, *(ratio(row[ours], row[peer], statistic) for peer in peers)] for name, row in grid.items()]
    return markdown([title, *peers], rows)


def history_cost(results: Results) -> str:
    rows = [
        [load, *(ratio(row[NO_HISTORY.title], row[OURS.title], each) for each in ("rate", "p99_us", CPU))]
        for load, row in speeds(results).items()
        if NO_HISTORY.title in row
    ]
    return markdown(["Without the history, as a ratio", "Rate", "p99 wait", "Servers' CPU time"], rows)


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
    if FULL.title not in (rates := speeds(results)) or not (pauses := gaps(results)):
        return NOT_MEASURED
    systems = measured(pauses, (OURS, *PEERS))

    def medians(row: dict[str, Runs], statistic: str, digits: str = ",.0f") -> list[str]:
        return [format(median(row[system], statistic), digits) for system in systems]

    full = rates[FULL.title]
    without_history = full | {OURS.title: full[NO_HISTORY.title]}
    rows = [
        *([f"{load}: locks/s", *medians(row, "rate")] for load, row in rates.items()),
        [f"{FULL.title}: servers' CPU time for a lock, µs", *medians(full, CPU)],
        ["The same without our history of grants", *medians(without_history, CPU)],
        *([f"{fault}: pause, s", *medians(row, "gap_s", ".2f")] for fault, row in pauses.items()),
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
    "replicated-cpu": lambda results: spread("Servers' CPU time for a pair, µs", speeds(results), CPU),
    "replicated-history": history_cost,
    "replicated-limits": limits,
    "replicated-pauses": lambda results: spread("Pause, s", gaps(results), "gap_s"),
    "replicated-pause-ratios": lambda results: ratios("Our pause, as a ratio to", gaps(results), "gap_s"),
}
