"""The two measurements: speed in alternating rounds, and memory over many pairs."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence

from benchmarks.native.plan import MEMORY, SPEED, Language, Program, Row
from benchmarks.native.worker import Worker
from benchmarks.plan import SYSTEMS
from benchmarks.results import Results
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.ours import Standalone
from benchmarks.systems.system import LEASE_S, System

CALLERS, MEMORY_CALLERS = 64, 256
MEMORY_READINGS = 10


def start(client: str, program: Program, system: System, callers: int) -> contextlib.closing[Worker]:
    """Start a worker on keys that no earlier one has used."""
    run = time.monotonic_ns()
    settings = {
        "client": client,
        "addrs": system.addresses,
        "token": getattr(system, "token", ""),
        "ca_file": system.ca,
        "keys": [f"bench-{run}-{number}" for number in range(callers)],
        "lease_ms": LEASE_S * 1000,
    }
    return contextlib.closing(Worker(program.command, settings))


def speed(results: Results, languages: Sequence[Language], rounds: int, seconds: float) -> None:
    """Measure every row once in each round, in reversed order every other round."""
    programs: dict[Row, Program] = {}
    for language in languages:
        program = language.build()
        programs |= dict.fromkeys(language.rows, program)
        if program.versions:
            results.versions[language.name] = program.versions
    with contextlib.ExitStack() as stack:
        names = dict.fromkeys(row.system for row in programs)
        systems = {name: stack.enter_context(SYSTEMS[name]()) for name in names}
        workers: dict[Row, Worker] = {}
        for number in range(rounds):
            for row, program in list(programs.items())[:: -1 if number % 2 else 1]:
                # Workers stay warm between rounds. etcd needs new keys, because it scans a key's deleted entries.
                if row not in workers or row.system == Etcd.name:
                    workers[row] = stack.enter_context(
                        start(row.client, program, systems[row.system], CALLERS)
                    )
                    workers[row].begin(seconds=0.2 if row.system == Etcd.name else program.warm_up_s)
                    workers[row].result()
                stats = workers[row].measure(seconds)
                labels = {"workload": f"{CALLERS} callers", "system": row.system, "client": row.title}
                results.add("runs", SPEED, labels | {"round": number, "seconds": seconds} | stats)
                print(f"{number + 1}/{rounds} {row.title}: {stats['rate']:,.0f}/s", flush=True)


def memory(results: Results, languages: Sequence[Language], pairs: int) -> None:
    """Read each library's live heap at even steps. Speed does not matter, so all share the fastest server."""
    with contextlib.ExitStack() as stack:
        node = stack.enter_context(Standalone())
        workers = {
            each.rows[0].title: stack.enter_context(
                start(each.rows[0].client, each.build(), node, MEMORY_CALLERS)
            )
            for each in languages
        }
        done = dict.fromkeys(workers, 0)
        for _ in range(MEMORY_READINGS):
            for worker in workers.values():
                worker.begin(pairs=pairs // MEMORY_READINGS)
            for client, worker in workers.items():
                result = worker.result()
                done[client] += result["pairs"]
                reading = {"client": client, "pairs": done[client], "heap_bytes": result["heap_bytes"]}
                results.add("heaps", MEMORY, reading)
                print(f"{client}: {result['heap_bytes']:,} bytes after {done[client]:,} pairs", flush=True)
