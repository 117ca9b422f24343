"""Fills the generated blocks of the manual from results.json: `python -m benchmarks.page`."""

import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benchmarks import capacity, plan
from benchmarks.figure import (
    NOT_MEASURED,
    Figure,
    Runs,
    fill,
    markdown,
    median,
    number,
    ratio,
    values,
    with_range,
)
from benchmarks.native.plan import LANGUAGES, SPEED
from benchmarks.operations import tables as operations
from benchmarks.replicated import plan as replicated_plan
from benchmarks.replicated import tables as replicated
from benchmarks.results import FILE, Results
from benchmarks.rush import chart
from benchmarks.rush import tables as rush
from benchmarks.sale import tables as sale
from benchmarks.systems.processes import PROJECT

PAGES = (
    "README.md",
    "benchmarks/tables/README.md",
    "benchmarks/tables/details.md",
    "benchmarks/tables/libraries.md",
    "benchmarks/tables/operations.md",
    "benchmarks/tables/replicated.md",
    "benchmarks/tables/rush.md",
    "benchmarks/tables/sale.md",
    "docs/operations/plan.md",
)
COLUMNS = {
    "Median wait, ms": ("p50_us", 1000),
    "p99 wait, ms": ("p99_us", 1000),
    "Server CPU, µs": ("server_cpu_us", 1),
    "Client CPU, µs": ("client_cpu_us", 1),
}
"""The statistic of each column, and its divisor."""


def label(system: str, client: str) -> str:
    return "; ".join(filter(None, (plan.SYSTEMS[system].title, client)))


def runs_of(results: Results, part: str) -> dict[tuple[str, str, str], Runs]:
    """Return the runs of a part by workload, system and client."""
    groups = results.grouped("runs", "part", "workload", "system", "client")
    return {key[1:]: runs for key, runs in groups.items() if key[0] == part}


def throughput(results: Results, part: str) -> str:
    """List the workloads without contention. The first row of each is the baseline of its relative rates."""
    baselines: dict[str, Runs] = {}
    rows, columns = [], {}
    for (workload, *subject), runs in runs_of(results, part).items():
        columns = {title: column for title, column in COLUMNS.items() if column[0] in runs[0]}
        rates = with_range(values(runs, "rate")), ratio(runs, baselines.setdefault(workload, runs))
        cells = (number(median(runs, *column)) for column in columns.values())
        rows.append([workload, label(*subject), *rates, *cells])
    return markdown(["Workload", "System", "Pairs/s", "Relative rate", *columns], rows)


def failovers(results: Results) -> str:
    rows = [
        [
            *case,
            str(len(trials)),
            with_range(values(trials, "gap_s", 0.001)),
            f"{sum(values(trials, 'errors')):.0f}",
        ]
        for case, trials in results.grouped("failovers", "kind", "load").items()
    ]
    return markdown(["Fault", "Load", "Trials", "Longest gap, ms", "Failed calls and lost locks"], rows)


def figures(results: Results, *parts: str) -> str:
    rows = [
        [one["name"], Figure(*(one[field] for field in Figure._fields)).shown()]
        for part in parts
        for one in results.content["figures"]
        if one["part"] == part
    ]
    return markdown(["Measurement", "Result"], rows)


def run_facts(results: Results) -> str:
    parts: dict[str, list[str]] = {}
    for part, run in results.content["finished"].items():
        parts.setdefault(run, []).append(f"`{part}`")
    return markdown(["Run", "Parts"], [[run, ", ".join(names)] for run, names in parts.items()])


def measured_on(results: Results, *parts: str) -> str:
    """Name the runs of these parts, for a page whose figures depend on the machine."""
    runs = dict.fromkeys(run for part, run in results.content["finished"].items() if part in parts)
    return fill(f"Measured on {', and on '.join(runs)}.") if runs else NOT_MEASURED


def versions(results: Results, *, native: bool) -> str:
    languages = {language.name for language in LANGUAGES}
    found = (text for name, text in results.versions.items() if native == (name in languages))
    return fill(f"Versions: {text}.") if (text := ", ".join(dict.fromkeys(found))) else NOT_MEASURED


def conditions(results: Results) -> str:
    if not results.content["conditions"]:
        return NOT_MEASURED
    (found,) = results.content["conditions"]
    return fill(
        f"Under load, the median round trip was {found['round_trip_ms']:.2f} ms. etcd wrote to {found['disk']}, where"
        f" a small write and its `fdatasync` took {number(found['sync_p50_ms'])} ms at the median and"
        f" {number(found['sync_p99_ms'])} ms at the 99th percentile."
    )


def durations(results: Results) -> str:
    rows = [
        [f"`{part}`", str(len({run["round"] for run in runs})), f"{seconds:g}"]
        for kind in ("replicated", "sales", "rushes", "runs", "operations")
        for (part, seconds), runs in results.grouped(kind, "part", "seconds").items()
    ]
    return markdown(["Part", "Rounds", "Measured seconds per round"], rows)


BLOCKS: dict[str, Callable[[Results], str]] = {
    "run": run_facts,
    "versions": partial(versions, native=False),
    "native-versions": partial(versions, native=True),
    "conditions": conditions,
    "durations": durations,
    **replicated.BLOCKS,
    **sale.SALE_BLOCKS,
    "frozen": sale.frozen,
    "network": partial(throughput, part=plan.NETWORK),
    "failover": failovers,
    "leader-cpu": capacity.measured_table,
    "capacity-run": lambda results: measured_on(results, replicated_plan.SPEED),
    "figures": lambda results: figures(results, "queue_failover", "resume", "gateway"),
    "balancers": lambda results: figures(results, "balancers"),
    "sizing": lambda results: figures(results, "sizing", "permit_sizing"),
    "sizing-run": lambda results: measured_on(results, "sizing", "permit_sizing"),
    "startup": lambda results: figures(results, "startup"),
    SPEED: partial(throughput, part=SPEED),
    "operations": operations.table,
    "operations-run": lambda results: measured_on(results, "operations"),
    **rush.BY_PART,
    "rush-side-effects": rush.side_effects,
    "chart": partial(chart.link, path=f"../../{chart.FILE}"),
}


def with_blocks(page: str, results: Results) -> str:
    """Replace each `<!-- NAME: made by benchmarks.page -->` block."""
    pattern = r"(<!-- (\S+): made by benchmarks\.page -->\n).*?(<!-- end -->)"
    return re.sub(
        pattern, lambda found: f"{found[1]}{BLOCKS[found[2]](results)}\n{found[3]}", page, flags=re.DOTALL
    )


def write_pages(output: Path = PROJECT) -> None:
    """Write all pages and the chart below `output`, from the results there."""
    results = Results.read(output / FILE)
    if drawing := chart.draw(results):
        (output / chart.FILE).parent.mkdir(parents=True, exist_ok=True)
        (output / chart.FILE).write_text(drawing)
    for page in PAGES:
        (output / page).parent.mkdir(parents=True, exist_ok=True)
        (output / page).write_text(with_blocks((PROJECT / page).read_text(), results))


if __name__ == "__main__":
    write_pages()
