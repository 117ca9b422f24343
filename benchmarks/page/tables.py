"""The Markdown tables of the performance pages."""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from typing import NamedTuple

from benchmarks import plan
from benchmarks.figure import Figure
from benchmarks.page.goals import FAILOVER_GOALS_MS, ROUND_GOALS, SECONDARY_GOALS, Ratio
from benchmarks.plan import Subject, Suite
from benchmarks.results import Results

NOTHING = "\N{EN DASH}"
TIMES = "\N{MULTIPLICATION SIGN}"
MAIN_PAGE_PARTS = ("stalled", "session_close")
"""The main page has all figures of these parts, and every figure with a goal."""


class Column(NamedTuple):
    """The median of one statistic in one workload."""

    title: str
    workload: str
    statistic: str = "rate"


def markdown(header: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    if not rows:
        return "Not measured in this run."
    lines = [header, ["---"] * len(header), *rows]
    return "\n".join("| " + " | ".join(line) + " |" for line in lines)


def name_of(results: Results, subject: Subject, *, client: bool = True) -> str:
    """Return a row label, with the version after a third-party product's name."""
    title = plan.SYSTEMS[subject.system].title
    if version := results.version(subject.system):
        server, _, library = version.partition(", ")
        title = f"{server},{title.partition(',')[2]}"
        if subject.client == "blocking":
            return f"{title}; {library}"
    return f"{title}; {subject.client}" if client else title


def medians(
    results: Results, suite: str, subjects: Sequence[Subject], columns: Sequence[Column], *, client: bool
) -> str:
    rows = []
    for subject in subjects:
        values = [results.median_of([suite], one.workload, subject, one.statistic) for one in columns]
        if any(value is not None for value in values):
            cells = (NOTHING if value is None else f"{value:,.0f}" for value in values)
            rows.append([name_of(results, subject, client=client), *cells])
    return markdown(["System", *(one.title for one in columns)], rows)


def _ratio_cells(results: Results, suite: Suite, subject: Subject, goal: Ratio) -> tuple[str, str]:
    """Return the goal and the result."""
    value = results.ratio(suite.name, goal.workload, subject, goal.baseline, goal.statistic)
    figure = Figure("", value or 0, at_most=goal.at_most, at_least=goal.at_least)
    return figure.goal(), "not measured" if value is None else figure.shown()


def round_goals(results: Results) -> str:
    baselines = {plan.BARE_REPLICATED: "reference", plan.ETCD: "etcd"}
    rows = []
    for title, goals in ROUND_GOALS.items():
        lines = []
        for goal in goals:
            bound, pure = _ratio_cells(results, plan.REPLICATED, plan.CLUSTER, goal)
            _, compiled = _ratio_cells(results, plan.REPLICATED, plan.CLUSTER_COMPILED, goal)
            lines.append((f"{bound} {TIMES} {baselines[goal.baseline]}", pure, compiled))
        rows.append([title, *map("; ".join, zip(*lines, strict=True))])
    return markdown(["Workload", "Goal", "Pure Python", "Compiled"], rows)


def secondary_goals(results: Results) -> str:
    rows = [[title, *_ratio_cells(results, plan.SINGLE, *goal)] for title, goal in SECONDARY_GOALS.items()]
    return markdown(["Ratio", "Goal", "Result"], rows)


def figures(results: Results, parts: Sequence[str], *, main_page: bool) -> str:
    """List either the figures of the main page or all others."""
    rows = [
        [figure.name, figure.goal() or NOTHING, figure.shown()]
        if main_page
        else [figure.name, figure.shown(), f"`{part}`"]
        for part in parts
        for figure in results.figures(part)
        if main_page == (bool(figure.goal()) or part in MAIN_PAGE_PARTS)
    ]
    return markdown(["Measurement", *(["Goal", "Result"] if main_page else ["Result", "Benchmark"])], rows)


def order(results: Results) -> str:
    counts: dict[Subject, list[int]] = {}
    for run in results.facts["runs"]:
        if run["workload"] in (plan.HAND_OVER, plan.BURST):
            count = counts.setdefault(Subject(run["system"], run["client"]), [0, 0])
            count[0] += run["pairs"]
            count[1] += run["overtaken"]
    rows = [[name_of(results, one), *(f"{number:,}" for number in count)] for one, count in counts.items()]
    return markdown(["System", "Contended grants", "Out of order"], rows)


def failover(results: Results) -> str:
    rows = []
    for key in dict.fromkeys(
        (one["system"], one["client"], one["kind"]) for one in results.facts["failovers"]
    ):
        system, client, kind = key
        ours = system == plan.CLUSTER.system
        gaps = [gap * 1000 for gap in results.gaps_s(*key)]
        median = Figure("", statistics.median(gaps), at_most=FAILOVER_GOALS_MS[kind] if ours else None)
        rows.append(
            [
                kind
                if client == "probe"
                else f"{kind}: {name_of(results, Subject(system, client), client=ours)}",
                str(len(gaps)),
                median.goal() or NOTHING,
                median.shown(),
                f"{max(gaps):,.0f}",
                str(results.lost(*key)) if ours else NOTHING,
            ]
        )
    return markdown(["Fault", "Trials", "Goal", "Median ms", "Longest", "Grants lost"], rows)


def systems(results: Results) -> str:
    rows = [[one.title, results.version(name) or NOTHING, one.promises] for name, one in plan.SYSTEMS.items()]
    return markdown(["System", "Third-party versions", "Guarantees"], rows)
