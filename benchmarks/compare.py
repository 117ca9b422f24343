"""Measure locks that nobody else wants. As a program, it compares ticketing with and without TLS on loopback.

All systems stay running and are measured alternately, so that changes in machine speed affect all alike.
"""

import argparse
import contextlib
import statistics

from benchmarks import load, page
from benchmarks.figure import percentile
from benchmarks.plan import LOOPBACK, NETWORK, WORKLOADS, running
from benchmarks.results import Results
from benchmarks.support import disk
from benchmarks.support.delayed_network import one_ms_apart
from benchmarks.systems.etcd import Etcd


def run(results: Results, rounds: int, seconds: float, part: str = NETWORK) -> None:
    """Run the workloads of a part, in reversed order of systems every other round."""
    plan, syncs = WORKLOADS[part], []
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(one_ms_apart()) if part == NETWORK else None
        pings = stack.enter_context(network.pinging()) if network else []
        names = (one.system for subjects in plan.values() for one in subjects)
        systems = stack.enter_context(running(names, results, network))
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


if __name__ == "__main__":
    argparse.ArgumentParser(description=__doc__).parse_args()
    run(measured := Results(), rounds=3, seconds=3.0, part=LOOPBACK)
    print(page.throughput(measured, LOOPBACK))
