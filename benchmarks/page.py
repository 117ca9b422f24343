"""Fills the generated blocks of the manual from results.json: `python -m benchmarks.page`."""

from __future__ import annotations

import re
import statistics
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benchmarks import plan
from benchmarks.figure import Figure, markdown, number
from benchmarks.results import FILE, Results
from benchmarks.systems.processes import PROJECT

PAGES = ("README.md", "docs/performance.md", "docs/performance/details.md", "docs/operations/sizing.md")
NOTHING = "\N{EN DASH}"
COLUMNS = {
    "Acquire p50 ms": ("p50_us", 1000),
    "p99": ("p99_us", 1000),
    "Longest": ("max_us", 1000),
    "Server CPU µs": ("server_cpu_us", 1),
    "Client CPU µs": ("client_cpu_us", 1),
}
"""The statistic of each column, and its divisor."""
_FAILOVER = ("workers", "kind", "system", "client")
Runs = list[dict[str, Any]]


def label(system: str, client: str) -> str:
    return f"{plan.SYSTEMS[system].title}; {client}"


def median(runs: Runs, statistic: str, unit: float = 1) -> str:
    return number(statistics.median(run[statistic] for run in runs) / unit)


def ratio(runs: Runs, baseline: Runs) -> str:
    """Return the median over the rounds of the ratio of rates within a round, then the lowest and the highest."""
    rates = {run["round"]: run["rate"] for run in baseline}
    ratios = [run["rate"] / rates[run["round"]] for run in runs if run["round"] in rates]
    spread = "" if runs is baseline else f" ({min(ratios):.2f} to {max(ratios):.2f})"
    return f"{statistics.median(ratios):.2f}{spread}"


def _throughput(results: Results, *, main: bool) -> str:
    """List either `lock()` and its peers, or all other subjects."""
    baselines: dict[str, Runs] = {}
    rows = []
    for (workload, system, client), runs in results.grouped("runs", "workload", "system", "client").items():
        baseline = baselines.setdefault(workload, runs)
        if main == (runs is baseline or system in plan.PEERS or (system, client) == plan.OURS_UNCONFIRMED):
            cells = (median(runs, *column) for column in COLUMNS.values())
            rows.append(
                [workload, label(system, client), median(runs, "rate"), ratio(runs, baseline), *cells]
            )
    return markdown(["Workload", "System; client", "Pairs/s", "Relative rate", *COLUMNS], rows)


def peers(results: Results) -> str:
    return _throughput(results, main=True)


def variants(results: Results) -> str:
    return _throughput(results, main=False)


def goals(results: Results) -> str:
    groups, rows = results.grouped("runs", "workload", "system", "client"), []
    for workload, other, least in plan.GOALS:
        runs, baseline = (groups.get((workload.name, *one)) for one in (plan.OURS_UNCONFIRMED, other))
        if runs and baseline:
            rows.append([workload.name, label(*other), str(len(runs)), ratio(runs, baseline), f"{least:g}"])
    return markdown(["Workload", "Compared with", "Rounds", "Relative rate", "Goal"], rows)


def order(results: Results) -> str:
    rows = [
        [label(system, client), *(f"{sum(run[name] for run in runs):,}" for name in ("pairs", "overtaken"))]
        for (_, system, client), runs in results.grouped("runs", "workload", "system", "client").items()
        if "overtaken" in runs[0]
    ]
    return markdown(["System; client", "Grants", "Out of order"], rows)


def failover(results: Results) -> str:
    rows = []
    for (workers, kind, system, client), trials in results.grouped("failovers", *_FAILOVER).items():
        load = f"1 key, {workers} worker{'s' * (workers > 1)}" if workers else "New keys"
        longest = number(max(trial["gap_s"] for trial in trials) * 1000)
        lost = NOTHING if system in plan.PEERS else str(sum(trial["lost"] for trial in trials))
        rows.append(
            [
                load,
                kind,
                label(system, client),
                str(len(trials)),
                median(trials, "gap_s", 0.001),
                longest,
                lost,
            ]
        )
    return markdown(
        ["Load", "Fault", "System; client", "Trials", "Median ms", "Longest", "Grants lost"], rows
    )


def figures(results: Results, *, sizing: bool) -> str:
    rows = [
        [one["name"], Figure(one["name"], one["value"], one["unit"]).shown(), f"`{one['part']}`"]
        for one in results.content["figures"]
        if sizing == (one["part"] == "sizing")
    ]
    return markdown(["Measurement", "Result", "Benchmark"], rows)


def run_facts(results: Results) -> str:
    run = results.content["run"]
    text = (
        f"Run of {run['date']}, commit {run['commit']}: {run['cores']} cores ({run['cpu']}),"
        f" Linux {run['kernel']}, Python {run['python']}"
    )
    text = ", ".join([text, *results.versions.values()]) + "."
    for part, commit in results.content["finished"].items():
        if commit != run["commit"]:
            text += f" The `{part}` part ran at commit {commit}."
    return text


def headline(results: Results) -> str:
    """The README's table. It has only the columns that were measured with `lock()`."""
    groups = results.grouped("runs", "workload", "system", "client")
    columns = {
        "16 processes, pairs/s": (plan.PROCESSES, "rate", 1),
        "64 tasks, pairs/s": (plan.TASKS, "rate", 1),
        "One hot key, pairs/s": (plan.DISTANT_HOT_KEY, "rate", 1),
        "One hot key, p99 wait in ms": (plan.DISTANT_HOT_KEY, "p99_us", 1000),
    }
    columns = {title: column for title, column in columns.items() if (column[0].name, *plan.OURS) in groups}
    rows = [
        [
            label(*subject),
            *(
                median(groups[work.name, *subject], *how) if (work.name, *subject) in groups else NOTHING
                for work, *how in columns.values()
            ),
        ]
        for subject in (plan.OURS, plan.OURS_UNCONFIRMED, plan.ETCD, plan.REDIS)
        if (plan.PROCESSES.name, *subject) in groups
    ]
    return "\n\n".join(
        filter(None, (markdown(["System; client", *columns], rows), _failover_headline(results)))
    )


def _failover_headline(results: Results) -> str:
    groups = results.grouped("failovers", *_FAILOVER)
    sentences = {
        (
            0,
            "SIGKILL",
        ): "After the leader is killed, `lock()` on a new key succeeds again in a median of {} ms.",
        (1, "SIGKILL"): "A key that one worker keeps using stalls for {} ms.",
        (8, "SIGKILL"): "A key with a queue stalls for {} ms, so that its waiters keep their order.",
        (8, "SIGTERM"): "In a planned restart, that key stalls for {} ms.",
        (0, "host cut off"): "If the leader's host falls silent instead, a new key takes {} ms.",
    }
    return " ".join(
        sentence.format(median(groups[*case, *plan.OURS], "gap_s", 0.001))
        for case, sentence in sentences.items()
        if (*case, *plan.OURS) in groups
    )


BLOCKS: dict[str, Callable[[Results], str]] = {
    "run": run_facts,
    "headline": headline,
    "peers": peers,
    "variants": variants,
    "goals": goals,
    "order": order,
    "failover": failover,
    "figures": lambda results: figures(results, sizing=False),
    "sizing": lambda results: figures(results, sizing=True),
}


def with_blocks(page: str, results: Results) -> str:
    """Replace each `<!-- NAME: made by benchmarks.page -->` block."""
    pattern = r"(<!-- (\S+): made by benchmarks\.page -->\n).*?(<!-- end -->)"
    return re.sub(
        pattern, lambda found: f"{found[1]}{BLOCKS[found[2]](results)}\n{found[3]}", page, flags=re.DOTALL
    )


def write_pages(output: Path = PROJECT) -> None:
    """Write all pages below `output`, from the results there."""
    results = Results.read(output / FILE)
    for page in PAGES:
        (output / page).parent.mkdir(parents=True, exist_ok=True)
        (output / page).write_text(with_blocks((PROJECT / page).read_text(), results))


if __name__ == "__main__":
    write_pages()
