"""Compare lock services side by side, for example `python -m benchmarks.compare single replicated open`.

Suites: `ours` (Ticketing and the reference servers), `single` (adds Redis), `replicated` (three nodes, pure and
compiled, beside etcd), `others` (ZooKeeper, PySyncObj, etcd with fsync), `blocking` (16 processes), `network` (one hot
key with 1 ms between hosts; needs root), and `open` (open loop, at rates taken from `single` and `replicated`).
Every round is saved, and medians are printed.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from benchmarks import plan
from benchmarks.figure import Figure, print_figures
from benchmarks.load.process import LoadProcess
from benchmarks.load.stats import RunStats
from benchmarks.plan import Subject, Suite, Workload
from benchmarks.results import Results
from benchmarks.support.delayed_network import SERVERS, DelayedNetwork
from benchmarks.support.peers import MissingError, install
from benchmarks.support.published import TOOLS, published_client
from benchmarks.systems.processes import cpu_ns
from benchmarks.systems.system import System
from benchmarks.tables import table
from tests.compiled.runs import COMPILED, is_current

WARM_UP_S = 0.2
OPEN_WARM_UP_S = 0.5
WARMING_WORKERS = 64
IDLE_S = 1.0
OPEN = "open"
say = partial(print, flush=True)


class Testbed:
    """The running systems of a suite, with one connected client process per subject."""

    def __init__(
        self, subjects: Sequence[Subject], stack: contextlib.ExitStack, network: DelayedNetwork | None = None
    ) -> None:
        self.systems: dict[str, System] = {}
        self.loads: dict[Subject, LoadProcess] = {}
        self.failed: dict[Subject, str] = {}
        """The error of each failed subject. The others continue, and the command fails at the end."""
        published = {"published": str(published_client())}
        hosts = (SERVERS, network.prefix) if network else ()
        for name in dict.fromkeys(one.system for one in subjects):
            self.systems[name] = stack.enter_context(plan.SYSTEMS[name](*hosts))
        for one in subjects:
            load = LoadProcess(
                self.systems[one.system],
                plan.CLIENTS[one.system][one.client],
                published if one.client == "published" else None,
            )
            stack.callback(load.close)
            load.ready()
            self.loads[one] = load
        for one, load in self.loads.items():
            warm_up_s = self.systems[one.system].warm_up_s
            if warm_up_s:
                load.closed(WARMING_WORKERS, WARMING_WORKERS, warm_up_s, 0.0)

    def run(self, one: Subject, job: Callable[[LoadProcess], RunStats]) -> RunStats | None:
        """Run a job. Return None if this subject fails now or has failed before."""
        if one in self.failed:
            return None
        try:
            return job(self.loads[one])
        except RuntimeError as failure:
            self.failed[one] = str(failure)
            print(f"{one.system}, {one.client} failed: {failure}", file=sys.stderr, flush=True)
            return None

    def idle_share(self) -> float:
        """Return the share of one core that all systems use together while idle."""
        pids = [pid for system in self.systems.values() for pid in system.pids()]
        before = cpu_ns(pids)
        time.sleep(IDLE_S)
        return (cpu_ns(pids) - before) / IDLE_S / 1e9


def run(
    name: str, results: Results, rounds: int, seconds: float, without: Sequence[str] = ()
) -> dict[Subject, str]:
    """Run a suite by name, and return the failures."""
    if name == OPEN:
        return run_open(
            [one for one in plan.OPEN_SUBJECTS if one.system not in without], results, rounds, seconds
        )
    suite = plan.SUITES[name].without(without)
    pure = suite.without([plan.CLUSTER_COMPILED.system])
    if suite != pure and not is_current(COMPILED):
        say("Skipping the compiled build, which is missing or differs from the source. Run `make compiled`.")
        suite = pure
    return run_suite(suite, results, rounds, seconds)


def exit_if_failed(failed: dict[Subject, str]) -> None:
    if failed:
        sys.exit("\n".join(f"{one.system}, {one.client}: {why}" for one, why in failed.items()))


@contextlib.contextmanager
def running_testbed(suite: Suite, results: Results) -> Iterator[Testbed]:
    """Start a suite's systems. On a delayed network, also record the round-trip time while they run."""
    with contextlib.ExitStack() as stack:
        if not suite.round_trip_s:
            yield Testbed(suite.subjects(), stack)
            return
        network = DelayedNetwork(stack, suite.round_trip_s / 2)
        network.calibrate(suite.round_trip_s)
        testbed = Testbed(suite.subjects(), stack, network)
        with network.pinging() as samples:
            yield testbed
        figure = Figure("Median round-trip time during the run", statistics.median(samples) * 1000, "ms")
        results.add_figure(suite.name, figure)
        print_figures([figure])


def run_suite(suite: Suite, results: Results, rounds: int, seconds: float) -> dict[Subject, str]:
    """Run every workload of a suite in each round, and return the failures."""
    results.forget(suite.name)
    with running_testbed(suite, results) as testbed:
        share = testbed.idle_share()
        results.note(suite.name, {name: one.version() for name, one in testbed.systems.items()}, share)
        say(f"{suite.name}: {len(testbed.systems)} systems, idle {share:.1%} of a core together")
        for number in range(rounds):
            for workload in suite.workloads:
                for one in alternating(workload.subjects, number):
                    stats = testbed.run(one, partial(run_workload, workload=workload, seconds=seconds))
                    if stats is None:
                        continue
                    results.add_run(suite.name, workload.name, *one, number, stats)
                    say(
                        f"  {number + 1}/{rounds} {workload.name:10} {one.system:16} {one.client:16} {describe(stats)}"
                    )
        return testbed.failed


def run_workload(load: LoadProcess, workload: Workload, seconds: float) -> RunStats:
    if workload.keys:
        return load.closed(workload.workers, workload.keys, seconds, WARM_UP_S)
    return load.burst(workload.workers, plan.BURST_KEYS)


def run_open(
    subjects: Sequence[Subject], results: Results, rounds: int, seconds: float
) -> dict[Subject, str]:
    """Run every open-loop rate in each round, and return the failures."""
    results.forget(OPEN)
    with contextlib.ExitStack() as stack:
        testbed = Testbed(subjects, stack)
        results.note(
            OPEN, {name: one.version() for name, one in testbed.systems.items()}, testbed.idle_share()
        )
        for number in range(rounds):
            for share in plan.OPEN_SHARES:
                for one in alternating(subjects, number):
                    closed = results.median_of(("replicated", "single", "ours"), plan.OWN_64, one, "rate")
                    if closed is None:
                        raise SystemExit(f"no closed-loop result for {one}: run its suite first")
                    rate = closed * share / 100
                    stats = testbed.run(one, partial(run_rate, rate=rate, seconds=seconds))
                    if stats is None:
                        continue
                    results.add_run(OPEN, f"open-{share}", *one, number, stats, rate)
                    say(
                        f"  {number + 1}/{rounds} open {share} %  {one.system:16} {one.client:16} {describe(stats)}"
                    )
        return testbed.failed


def run_rate(load: LoadProcess, rate: float, seconds: float) -> RunStats:
    return load.open(rate, seconds, OPEN_WARM_UP_S)


def alternating(subjects: Sequence[Subject], number: int) -> list[Subject]:
    """Alternate the order of the subjects between rounds."""
    return list(subjects) if number % 2 == 0 else list(reversed(subjects))


def describe(stats: RunStats) -> str:
    return (
        f"{stats['rate']:>10,.0f}/s  p50 {stats['p50_us']:>9,.0f} µs  p99 {stats['p99_us']:>9,.0f} µs"
        f"  server {stats['server_cpu_us']:>7.1f} µs/pair  client {stats['client_cpu_us']:>6.1f}"
    )


def summary(results: Results, suite: str) -> str:
    """Format the medians of a suite."""
    rows = []
    seen = {
        (one["workload"], one["system"], one["client"]): None
        for one in results.facts["runs"]
        if one["suite"] == suite
    }
    for workload, system, client in seen:
        runs = list(results.runs(suite, workload, Subject(system, client)).values())

        def median(name: str, runs: list[RunStats] = runs) -> float:
            return statistics.median(float(run[name]) for run in runs)  # type: ignore[literal-required]

        rows.append(
            [
                f"{workload}  {plan.SYSTEMS[system].title}, {client}",
                f"{median('rate'):,.0f}",
                f"{median('p50_us'):,.0f}",
                f"{median('p99_us'):,.0f}",
                f"{median('server_cpu_us'):.1f}",
                f"{median('client_cpu_us'):.1f}",
                str(sum(run["overtaken"] for run in runs)),
            ]
        )
    header = [
        "workload, system, client",
        "pairs/s",
        "p50 µs",
        "p99 µs",
        "server CPU µs",
        "client CPU µs",
        "overtaken",
    ]
    return table(header, rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suites", nargs="+", choices=[*plan.SUITES, OPEN])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.0, help="measured time of each closed-loop run")
    parser.add_argument("--open-seconds", type=float, default=2.0, help="measured time of each open-loop run")
    parser.add_argument("--open-rounds", type=int, default=2)
    parser.add_argument(
        "--without", nargs="*", default=[], choices=list(plan.SYSTEMS), help="systems to leave out"
    )
    parser.add_argument("--results", type=Path, default=TOOLS / "results.json", help="the file to add to")
    arguments = parser.parse_args()
    if plan.NETWORK.name in arguments.suites and os.geteuid() != 0:
        parser.error("the network suite creates network namespaces: run it as root")
    if set(arguments.suites) != {"ours"}:
        try:
            install(without=arguments.without)
        except MissingError as missing:
            raise SystemExit(str(missing)) from None

    failed: dict[Subject, str] = {}
    for name in arguments.suites:
        length = (
            (arguments.open_rounds, arguments.open_seconds)
            if name == OPEN
            else (arguments.rounds, arguments.seconds)
        )
        with Results.extend(arguments.results) as results:
            failed |= run(name, results, *length, arguments.without)
        print(summary(results, name))
    exit_if_failed(failed)


if __name__ == "__main__":
    main()
