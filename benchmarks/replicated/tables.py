"""The tables of the replicated systems."""

from collections.abc import Callable, Iterable

from benchmarks.figure import NOT_MEASURED, Runs, fill, markdown, median, number, ratio, values, with_range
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
    if FULL.title not in (grid := speeds(results)):
        return NOT_MEASURED
    systems = measured(grid, (OURS, PURE, *PEERS))

    def medians(load: str, statistic: str) -> list[str]:
        return [f"{median(grid[load][system], statistic):,.0f}" for system in systems]

    loads = [load.title for load in LOADS if load.title in grid and not load.new_keys]
    rows = [[f"{load}: locks/s", *medians(load, "rate")] for load in loads]
    rows.append([f"{FULL.title}: servers' CPU time for a lock, µs", *medians(FULL.title, CPU)])
    return markdown(["Three nodes", *systems], rows)


def capacity(results: Results) -> str:
    """Give the rate of the load that the processor limits."""
    if FULL.title not in (grid := speeds(results)):
        return NOT_MEASURED
    return fill(f"Three nodes served **{median(grid[FULL.title][OURS.title], 'rate'):,.0f} pairs a second**.")


BLOCKS: dict[str, Callable[[Results], str]] = {
    "headline": headline,
    "capacity": capacity,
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
