"""Fills the generated blocks of docs/performance/libraries.md from its results."""

from __future__ import annotations

import re

from benchmarks.figure import markdown, number
from benchmarks.native.plan import REFERENCE
from benchmarks.page import label, median, ratio, run_facts
from benchmarks.results import Results
from benchmarks.systems.processes import PROJECT

PAGE = PROJECT / "docs/performance/libraries.md"
RESULTS = PAGE.with_suffix(".json")


def speed(results: Results) -> str:
    groups = results.grouped("runs", "workload", "system", "client")
    (reference,) = REFERENCE.rows
    rows = []
    for (workload, system, client), runs in groups.items():
        rates = [run["rate"] for run in runs]
        rows.append(
            [
                workload,
                label(system, client),
                median(runs, "rate"),
                f"{number(min(rates))} to {number(max(rates))}",
                ratio(runs, groups[workload, reference.system, reference.title]),
                median(runs, "p99_us", 1000),
                median(runs, "client_cpu_us"),
            ]
        )
    header = [
        "Workload",
        "System; client",
        "Pairs/s",
        "Range",
        "Relative rate",
        "p99 wait ms",
        "Client CPU µs",
    ]
    return markdown(header, rows)


def memory(results: Results) -> str:
    rows = []
    for (client,), samples in results.grouped("figures", "client").items():
        heaps = [sample["heap_bytes"] / 2**20 for sample in samples]
        rows.append(
            [
                client,
                f"{samples[-1]['pairs']:,}",
                *(f"{mib:.2f}" for mib in (heaps[0], max(heaps), heaps[-1])),
            ]
        )
    return markdown(["Client", "Pairs", "First reading, MiB", "Highest", "Last"], rows)


BLOCKS = {"run": run_facts, "speed": speed, "memory": memory}


def with_blocks(page: str, results: Results) -> str:
    """Replace each `<!-- NAME: made by benchmarks.native -->` block."""
    pattern = r"(<!-- (\S+): made by benchmarks\.native -->\n).*?(<!-- end -->)"
    return re.sub(
        pattern, lambda found: f"{found[1]}{BLOCKS[found[2]](results)}\n{found[3]}", page, flags=re.DOTALL
    )
