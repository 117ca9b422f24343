"""The two measurements: speed in alternating rounds, and memory over many pairs."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence
from typing import NamedTuple

from benchmarks.native.plan import MEMORY_WORKLOAD, WORKLOADS, Program, Row, Workload
from benchmarks.native.worker import Worker
from benchmarks.plan import SYSTEMS
from benchmarks.results import Results
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.ours import Standalone
from benchmarks.systems.system import LEASE_S, System

MEMORY_READINGS = 10


class Subject(NamedTuple):
    """A row, and the worker that runs it."""

    row: Row
    program: Program


def start(subject: Subject, system: System, workload: Workload) -> Worker:
    """Start a worker on keys that no earlier one has used."""
    run = time.monotonic_ns()
    settings = {
        "client": subject.row.client,
        "addrs": system.addresses,
        "token": getattr(system, "token", ""),
        "keys": [f"bench-{run}-{number % workload.keys}" for number in range(workload.callers)],
        "lease_ms": LEASE_S * 1000,
    }
    return Worker(subject.program.command, settings)


def speed(results: Results, subjects: Sequence[Subject], rounds: int, seconds: float) -> None:
    """Measure every subject once in each round, in reversed order every other round."""
    with contextlib.ExitStack() as stack:
        names = dict.fromkeys(subject.row.system for subject in subjects)
        systems = {name: stack.enter_context(SYSTEMS[name]()) for name in names}
        results.versions.update(
            {name: version for name in names if (version := server_version(systems[name]))}
        )
        for workload in WORKLOADS:
            workers: dict[Row, Worker] = {}
            for number in range(rounds):
                for subject in subjects[:: -1 if number % 2 else 1]:
                    row = subject.row
                    # Workers stay warm between rounds. etcd needs new keys, because it scans a key's deleted entries.
                    if row not in workers or row.system == Etcd.name:
                        workers[row] = start(subject, systems[row.system], workload)
                        stack.callback(workers[row].close)
                        warm_up = 0.2 if row.system == Etcd.name else subject.program.warm_up_rounds
                        workers[row].begin(seconds=warm_up * seconds)
                        workers[row].result()
                    stats = workers[row].measure(seconds)
                    labels = {
                        "workload": workload.name,
                        "system": row.system,
                        "client": row.title,
                        "round": number,
                    }
                    results.add("runs", "speed", labels | stats)
                    print(
                        f"{number + 1}/{rounds} {workload.name}, {row.title}: {stats['rate']:,.0f}/s",
                        flush=True,
                    )


def server_version(system: System) -> str:
    """Leave out the version of the system's Python client, which no worker uses."""
    return system.version().partition(",")[0]


def memory(results: Results, subjects: Sequence[Subject], pairs: int) -> None:
    """Read each worker's live heap at even steps. Speed does not matter, so all share the fastest server."""
    with contextlib.ExitStack() as stack:
        node = stack.enter_context(Standalone())
        workers = {
            subject.row.title: stack.enter_context(contextlib.closing(start(subject, node, MEMORY_WORKLOAD)))
            for subject in subjects
        }
        done = dict.fromkeys(workers, 0)
        for _ in range(MEMORY_READINGS):
            for worker in workers.values():
                worker.begin(pairs=pairs // MEMORY_READINGS)
            for client, worker in workers.items():
                result = worker.result()
                done[client] += result["pairs"]
                reading = {"client": client, "pairs": done[client], "heap_bytes": result["heap_bytes"]}
                results.add("figures", "memory", reading)
                print(f"{client}: {result['heap_bytes']:,} bytes after {done[client]:,} pairs", flush=True)
