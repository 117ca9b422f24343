"""Measure `lock()` beside etcd, redis-py and its own variants, and print the tables. Nothing is saved.

All systems stay running and are measured alternately, so that changes in machine speed affect all alike.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
from collections.abc import Collection

from benchmarks import load, page
from benchmarks.figure import Figure
from benchmarks.plan import NETWORK, PEERS, SYSTEMS, WORKLOADS
from benchmarks.results import Results
from benchmarks.support.delayed_network import DelayedNetwork
from benchmarks.systems.ours import ThreeNodesCompiled
from tests.compiled.runs import COMPILED, is_current

ROUND_TRIP_S = 0.001


def run(results: Results, part: str, rounds: int, seconds: float, without: Collection[str] = ()) -> None:
    """Run the workloads of a part, in reversed order of systems every other round."""
    if ThreeNodesCompiled.name not in without and not is_current(COMPILED):
        print(
            "Skipping the compiled build, which is missing or differs from the source. Run `make compiled`."
        )
        without = [*without, ThreeNodesCompiled.name]
    plan = {
        work: [one for one in subjects if one.system not in without]
        for work, subjects in WORKLOADS[part].items()
    }
    with contextlib.ExitStack() as stack:
        hosts, pings = (), []
        if part == NETWORK:
            network = DelayedNetwork(stack, ROUND_TRIP_S / 2)
            network.calibrate(ROUND_TRIP_S)
            hosts, pings = (network.servers, network.prefix), stack.enter_context(network.pinging())
        names = dict.fromkeys(one.system for subjects in plan.values() for one in subjects)
        systems = {name: stack.enter_context(SYSTEMS[name](*hosts)) for name in names}
        results.versions.update({name: version for name in names if (version := systems[name].version())})
        for number in range(rounds):
            for workload, subjects in plan.items():
                for system, client in subjects[:: -1 if number % 2 else 1]:
                    stats = load.measure(systems[system], client, workload, seconds)
                    labels = {"workload": workload.name, "system": system, "client": client, "round": number}
                    results.add("runs", part, labels | stats)
                    print(
                        f"{number + 1}/{rounds} {workload.name}, {system}, {client}: {stats['rate']:,.0f}/s",
                        flush=True,
                    )
        if pings:
            results.add_figure(
                part, Figure("Emulated round trip, median", statistics.median(pings) * 1000, "ms")
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", nargs="?", choices=WORKLOADS, default="loopback", help="network needs root")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.0, help="measured time of each run")
    parser.add_argument(
        "--without", nargs="*", default=[], choices=SYSTEMS, help=f"such as {' '.join(PEERS)}"
    )
    options = parser.parse_args()
    if options.part == NETWORK and os.geteuid() != 0:
        parser.error("the network part creates network namespaces: run it as root")
    results = Results()
    run(results, options.part, options.rounds, options.seconds, options.without)
    print(page.peers(results), page.variants(results), page.goals(results), sep="\n\n")


if __name__ == "__main__":
    main()
