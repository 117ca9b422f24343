"""Measure the longest gap between grants while the leader fails, with one acquire every 10 ms.

Each trial uses a new three-node cluster. The leader is killed, stopped with SIGTERM, or cut off. For a cut, each
node runs with TLS in its own network namespace, and the leader's link goes silent. `--systems` also kills the
leaders of other systems, measured with their own clients.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import statistics
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks import plan
from benchmarks.load.outage import Outage
from benchmarks.load.process import LoadProcess
from benchmarks.results import Results
from benchmarks.support.published import published_client
from benchmarks.systems.ours import ThreeNodes, ThreeNodesTls
from benchmarks.systems.system import System
from benchmarks.tables import percentile, table
from tests.operations.namespaces import Network, network

CLIENTS = {
    "probe": "benchmarks.systems.probe:Probe",
    "ours": "benchmarks.systems.wire_clients:Ours",
    "published": "benchmarks.systems.wire_clients:Published",
}
SIGKILL, SIGTERM = "SIGKILL", "SIGTERM"
SIGNALS = {SIGKILL: signal.SIGKILL, SIGTERM: signal.SIGTERM}
CUT = "host cut off"
KINDS = (*SIGNALS, CUT)
PEERS = ("etcd-memory", "etcd-fsync", "zookeeper")
OPERATOR = "operator"
HOSTS = ("one", "two", "three")


def signalled(number: int, client: str) -> Outage:
    """One trial on loopback."""
    with ThreeNodes() as cluster, load(cluster, client) as callers:

        def inject(leader: str | None) -> None:
            assert leader is not None
            os.kill(cluster.processes[leader].pid, number)

        return callers.outage(inject)


def cut_off(wire: Network, client: str) -> Outage:
    """Run one trial in network namespaces, and restore the link afterwards."""
    prefix = tuple(wire.prefix(OPERATOR))
    with ThreeNodesTls(HOSTS, wire.prefix) as cluster, load(cluster, client, prefix) as callers:
        cut: list[str] = []

        def inject(leader: str | None) -> None:
            assert leader is not None
            cut.append(leader.rpartition(":")[0])
            wire.cut(cut[0])

        try:
            return callers.outage(inject)
        finally:
            for host in cut:
                wire.reconnect(host)


@contextlib.contextmanager
def load(cluster: System, client: str, before: tuple[str, ...] = ()) -> Iterator[LoadProcess]:
    more = {"published": str(published_client())} if client == "published" else {}
    process = LoadProcess(cluster, CLIENTS[client], more, before)
    try:
        process.ready()
        yield process
    finally:
        process.close()


def peer_killed(name: str) -> Outage:
    """Run one trial that kills another system's leader."""
    with plan.SYSTEMS[name]() as system:
        client, *_ = plan.CLIENTS[name].values()
        callers = LoadProcess(system, client)

        def inject(_leader: str | None) -> None:
            leader = system.leader()
            assert leader is not None, f"{name} has no leader"
            leader.signal(signal.SIGKILL)

        try:
            callers.ready()
            return callers.outage(inject)
        finally:
            callers.close()


def trials(kind: str, client: str, count: int) -> list[Outage]:
    if kind != CUT:
        return [signalled(SIGNALS[kind], client) for _ in range(count)]
    with network(OPERATOR, HOSTS) as wire:
        return [cut_off(wire, client) for _ in range(count)]


HEADER = ["system, client, fault", "trials", "median ms", "p90", "min", "max", "answered grants lost"]


def row(system: str, client: str, kind: str, outages: Sequence[Outage]) -> list[str]:
    gaps = [outage["gap_s"] * 1000 for outage in outages]
    return [
        f"{system}, {client}, {kind}",
        str(len(gaps)),
        *(f"{cell:.0f}" for cell in (statistics.median(gaps), percentile(gaps, 0.9), min(gaps), max(gaps))),
        str(sum(outage["lost"] for outage in outages)),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--trials", type=int, default=20)
    parser.add_argument("--kinds", nargs="*", choices=KINDS, default=list(KINDS))
    parser.add_argument(
        "--client", choices=CLIENTS, default="probe", help="probe: a minimal client without retries"
    )
    parser.add_argument("--systems", nargs="*", choices=PEERS, default=[], help="others, SIGKILL alone")
    parser.add_argument("--peer-trials", type=int, default=5, help="trials for each other system")
    parser.add_argument("--results", type=Path, help="a file to add the trials to")
    arguments = parser.parse_args()
    if CUT in arguments.kinds and os.geteuid() != 0:
        parser.error(
            f"{CUT!r} makes network namespaces, which needs root: run it as root, or name other --kinds"
        )
    fault_at = [
        ("cluster", arguments.client, kind, trials(kind, arguments.client, arguments.trials))
        for kind in arguments.kinds
    ]
    for name in arguments.systems:
        client, *_ = plan.CLIENTS[name]
        fault_at.append((name, client, SIGKILL, [peer_killed(name) for _ in range(arguments.peer_trials)]))
    if arguments.results:
        with Results.extend(arguments.results) as results:
            for system, client, kind, outages in fault_at:
                results.add_failovers(system, client, kind, outages)
    print(table(HEADER, [row(*one) for one in fault_at]))


if __name__ == "__main__":
    main()
