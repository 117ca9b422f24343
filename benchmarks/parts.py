"""The parts of `benchmarks.report` and their durations. As a command, runs one part and saves its results."""

from __future__ import annotations

import argparse
import importlib
from collections.abc import Callable
from functools import partial
from pathlib import Path

from benchmarks import compare, failover, plan
from benchmarks.figure import print_figures
from benchmarks.results import Results

QUICK_S = 0.3
FAILOVER_TRIALS = {failover.SIGKILL: 11, failover.CUT: 11, failover.SIGTERM: 3}
ETCD_TRIALS = 3


def _suite(name: str, results: Results, quick: bool, *, rounds: int, seconds: float) -> None:
    compare.exit_if_failed(compare.run(name, results, *((1, QUICK_S) if quick else (rounds, seconds))))


def _failover(_name: str, results: Results, quick: bool) -> None:
    for kind, count in FAILOVER_TRIALS.items():
        results.add_failovers("cluster", "probe", kind, failover.trials(kind, "probe", 1 if quick else count))
    outages = [failover.peer_killed(plan.ETCD.system) for _ in range(1 if quick else ETCD_TRIALS)]
    results.add_failovers(*plan.ETCD, failover.SIGKILL, outages)


def _module(name: str, results: Results, quick: bool) -> None:
    """Record the `figures(quick)` of the benchmark module with this name."""
    for figure in importlib.import_module(f"benchmarks.{name}").figures(quick):
        results.add_figure(name, figure)
    print_figures(results.figures(name))


MODULES = ("turn", "stalled", "session_close", "gateway", "queue_failover", "sizing", "scale", "snapshot")
PARTS: dict[str, Callable[[str, Results, bool], None]] = {
    "replicated": partial(_suite, rounds=5, seconds=1.0),
    "blocking": partial(_suite, rounds=3, seconds=1.5),
    "network": partial(_suite, rounds=3, seconds=1.5),
    "failover": _failover,
    **dict.fromkeys(MODULES, _module),
    "single": partial(_suite, rounds=3, seconds=0.5),
    "others": partial(_suite, rounds=2, seconds=1.0),
    "open": partial(_suite, rounds=1, seconds=1.5),
}
"""The most important parts come first, in case a slow machine runs out of time."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("results", type=Path)
    parser.add_argument("--quick", action="store_true")
    options = parser.parse_args()
    with Results.extend(options.results) as results:
        PARTS[options.part](options.part, results, options.quick)
        results.finish(options.part)


if __name__ == "__main__":
    main()
