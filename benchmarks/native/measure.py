"""The speed of the native libraries and their rivals, in alternating rounds."""

import contextlib
import time
from collections.abc import Sequence

from benchmarks.native.plan import LANGUAGES, REFERENCE, SPEED, Language, Program, Row
from benchmarks.native.worker import Worker
from benchmarks.plan import running
from benchmarks.results import Results
from benchmarks.systems.system import LEASE_S, System

CALLERS = 64


def start(
    client: str, program: Program, system: System, callers: int, addresses: Sequence[str] | None = None
) -> contextlib.closing[Worker]:
    """Start a worker on keys that no earlier one has used. `addresses` replace the system's own."""
    run = time.monotonic_ns()
    settings = {
        "client": client,
        "addrs": addresses or system.addresses,
        "token": getattr(system, "token", ""),
        "ca_file": system.ca,
        "keys": [f"bench-{run}-{number}" for number in range(callers)],
        "lease_ms": LEASE_S * 1000,
    }
    return contextlib.closing(Worker(program.command, settings))


def speed(
    results: Results, rounds: int, seconds: float, languages: Sequence[Language] = (REFERENCE, *LANGUAGES)
) -> None:
    """Measure every row once in each round, in reversed order every other round."""
    programs: dict[Row, Program] = {}
    for language in languages:
        program = language.build()
        programs |= dict.fromkeys(language.rows, program)
        if program.versions:
            results.versions[language.name] = program.versions
    with running((row.system for row in programs), results) as systems, contextlib.ExitStack() as stack:
        workers: dict[Row, Worker] = {}
        for number in range(rounds):
            for row, program in list(programs.items())[:: -1 if number % 2 else 1]:
                if row not in workers:  # Workers stay warm between rounds.
                    workers[row] = stack.enter_context(
                        start(row.client, program, systems[row.system], CALLERS)
                    )
                    workers[row].begin(seconds=program.warm_up_s)
                    workers[row].result()
                stats = workers[row].measure(seconds)
                labels = {"workload": f"{CALLERS} callers", "system": row.system, "client": row.title}
                results.add("runs", SPEED, labels | {"round": number, "seconds": seconds} | stats)
                print(f"{number + 1}/{rounds} {row.title}: {stats['rate']:,.0f}/s", flush=True)
