"""Fills the generated blocks of the manual with recorded results."""

from __future__ import annotations

import re
import statistics
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benchmarks import plan
from benchmarks.failover import SIGKILL
from benchmarks.page import tables
from benchmarks.page.plot import Line, plot
from benchmarks.page.tables import Column
from benchmarks.parts import MODULES, PARTS
from benchmarks.results import Results
from benchmarks.systems.processes import PROJECT

PAGES = ("README.md", "docs/performance.md", "docs/performance/details.md", "docs/operations/sizing.md")
PLOT = "docs/images/open-loop.svg"
Block = Callable[[Results], str]

_MAIN = (
    Column("Hand-overs/s", plan.HAND_OVER),
    Column("1 worker, acquire p50 µs", plan.OWN_1, "p50_us"),
    Column("64 workers, pairs/s", plan.OWN_64),
)
_DETAILED = (
    *_MAIN,
    Column("64: p99 µs", plan.OWN_64, "p99_us"),
    Column("64: server CPU µs", plan.OWN_64, "server_cpu_us"),
    Column("64: client CPU µs", plan.OWN_64, "client_cpu_us"),
)


def _suite(suite: plan.Suite, *columns: Column, client: bool = False) -> Block:
    return lambda results: tables.medians(results, suite.name, suite.subjects(), columns, client=client)


def _waits(suite: plan.Suite) -> Block:
    (workload,) = suite.workloads
    titles = {"rate": "Pairs/s", "p50_us": "Acquire p50 µs", "p99_us": "p99", "max_us": "Longest"}
    return _suite(suite, *(Column(title, workload.name, name) for name, title in titles.items()))


def run_facts(results: Results) -> str:
    run, finished = results.facts["run"], results.facts["finished"]
    text = (
        f"Run of {run['date']}, commit {run['commit']}: {run['cores']} cores ({run['cpu']}),"
        f" Linux {run['kernel']}, Python {run['python']}."
    )
    for part, commit in finished.items():
        if commit != run["commit"]:
            text += f" The `{part}` part ran at commit {commit}."
    missing = [f"`{part}`" for part in PARTS if part not in finished]
    return f"{text} Incomplete parts: {', '.join(missing)}." if missing else text


def headline(results: Results) -> str:
    subjects = (plan.CLUSTER, plan.CLUSTER_COMPILED, plan.ETCD)
    text = tables.medians(results, plan.REPLICATED.name, subjects, _MAIN, client=False)
    if gaps := results.gaps_s(plan.CLUSTER.system, "probe", SIGKILL):
        text += (
            f"\n\nAfter the leader is killed, grants resume in a median of {statistics.median(gaps):.2f} s."
        )
    return text


def network(results: Results) -> str:
    measured = (f"{one.name}: {one.shown()}." for one in results.figures(plan.NETWORK.name))
    return "\n\n".join([_waits(plan.NETWORK)(results), *measured])


def open_loop(results: Results) -> str:
    columns = [
        Column(title, f"open-{share}", name)
        for share in plan.OPEN_SHARES
        for name, title in (
            ("arrivals", f"{share} %: arrivals/s"),
            ("p50_us", "p50 µs"),
            ("p99_us", "p99 µs"),
        )
    ]
    return tables.medians(results, "open", plan.OPEN_SUBJECTS, columns, client=False)


BLOCKS: dict[str, Block] = {
    "run": run_facts,
    "headline": headline,
    "goals": tables.round_goals,
    "replicated": _suite(
        plan.REPLICATED, *_MAIN, Column("1 worker, server CPU µs", plan.OWN_1, "server_cpu_us")
    ),
    "blocking": _waits(plan.BLOCKING),
    "network": network,
    "failover": tables.failover,
    "other-goals": partial(tables.figures, parts=MODULES, main_page=True),
    "figures": partial(tables.figures, parts=[one for one in MODULES if one != "sizing"], main_page=False),
    "sizing": partial(tables.figures, parts=["sizing"], main_page=False),
    "systems": tables.systems,
    "single": _suite(plan.SINGLE, *_DETAILED, client=True),
    "others": _suite(plan.OTHERS, *_DETAILED, client=True),
    "secondary-goals": tables.secondary_goals,
    "order": tables.order,
    "open-loop": open_loop,
}


def with_blocks(page: str, results: Results) -> str:
    """Replace each `<!-- NAME: made by benchmarks.page -->` block. Raises ValueError for an unknown name."""

    def made(found: re.Match[str]) -> str:
        name = found[1]
        if name not in BLOCKS:
            raise ValueError(f"unknown block {name!r}")
        return f"<!-- {name}: made by benchmarks.page -->\n{BLOCKS[name](results)}\n<!-- end -->"

    return re.sub(r"<!-- (\S+): made by benchmarks\.page -->\n.*?<!-- end -->", made, page, flags=re.DOTALL)


def open_loop_plot(results: Results) -> str:
    lines = []
    for one in plan.OPEN_SUBJECTS:
        points = [
            tuple(results.median_of(["open"], f"open-{share}", one, name) for name in ("arrivals", "p99_us"))
            for share in plan.OPEN_SHARES
            if results.runs("open", f"open-{share}", one)
        ]
        if points:
            lines.append(
                Line(tables.name_of(results, one, client=False), points, one == plan.BARE_REPLICATED)
            )
    title = "Acquire latency at 25, 50 and 75 % of the closed-loop rate"
    return plot(title, "arrivals per second", "p99, µs", lines)


def write_pages(results: Results, output: Path = PROJECT) -> None:
    """Write all pages and the plot below `output`."""
    files = {page: with_blocks((PROJECT / page).read_text(), results) for page in PAGES}
    for name, text in (files | {PLOT: open_loop_plot(results)}).items():
        (output / name).parent.mkdir(parents=True, exist_ok=True)
        (output / name).write_text(text)
