"""Measure `lock()` beside other systems and its own variants.

All systems stay running and are measured alternately, so that changes in machine speed affect all alike.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
from collections.abc import Collection

from benchmarks import load, page
from benchmarks.figure import percentile
from benchmarks.plan import LOOPBACK, NETWORK, SYSTEMS, WORKLOADS
from benchmarks.results import Results
from benchmarks.support import disk, peers
from benchmarks.support.delayed_network import one_ms_apart
from benchmarks.systems.etcd import Etcd


def run(results: Results, part: str, rounds: int, seconds: float, without: Collection[str] = ()) -> None:
    """Run the workloads of a part, in reversed order of systems every other round."""
    plan = {
        work: [one for one in subjects if one.system not in without]
        for work, subjects in WORKLOADS[part].items()
    }
    with contextlib.ExitStack() as stack:
        hosts, pings, syncs = (), [], []
        if part == NETWORK:
            network = stack.enter_context(one_ms_apart())
            hosts, pings = (network.servers, network.prefix), stack.enter_context(network.pinging())
        names = dict.fromkeys(one.system for subjects in plan.values() for one in subjects)
        systems = {name: stack.enter_context(SYSTEMS[name](*hosts)) for name in names}
        results.versions.update({name: version for name in names if (version := systems[name].version())})
        for number in range(rounds):
            if Etcd.name in systems:
                syncs += disk.sync_times_ms(Etcd.storage)
            for workload, subjects in plan.items():
                for system, client in subjects[:: -1 if number % 2 else 1]:
                    stats = load.measure(systems[system], client, workload, seconds)
                    labels = {"workload": workload.name, "system": system, "client": client, "round": number}
                    results.add("runs", part, labels | {"seconds": seconds} | stats)
                    title = page.label(system, client)
                    print(
                        f"{number + 1}/{rounds} {workload.name}, {title}: {stats['rate']:,.0f}/s", flush=True
                    )
        if syncs:
            conditions = {
                "round_trip_ms": statistics.median(pings) * 1000,
                "disk": disk.describe(Etcd.storage),
                "sync_p50_ms": percentile(syncs, 50),
                "sync_p99_ms": percentile(syncs, 99),
            }
            results.add("conditions", part, conditions)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", nargs="?", choices=WORKLOADS, default=LOOPBACK, help="network needs root")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="measured time of each run")
    parser.add_argument("--without", nargs="*", default=[], choices=SYSTEMS, help="systems to leave out")
    options = parser.parse_args()
    if options.part == NETWORK and os.geteuid() != 0:
        parser.error("the network part creates network namespaces: run it as root")
    if options.part == NETWORK:
        peers.install()  # Inside its namespace, the client host reaches no registry.
    results = Results()
    run(results, options.part, options.rounds, options.seconds, options.without)
    print(page.throughput(results, options.part))
    print(page.sale(results) if options.part == NETWORK else page.ratios(results))


if __name__ == "__main__":
    main()
