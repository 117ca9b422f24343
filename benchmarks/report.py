"""Run every published benchmark and regenerate the performance pages.

A full run needs root, an idle machine, the build from `make compiled` and the tools for Go, Node, Rust and the JVM.
It discards all earlier results. Each part runs in its own process, so a failed part loses nothing else.
Name parts to repeat only those.
"""

import argparse
import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks import (
    balancers,
    capacity,
    compare,
    failover,
    gateway,
    page,
    plan,
    queue_failover,
    resume,
    sizing,
    startup,
)
from benchmarks.figure import NOT_MEASURED, print_figures
from benchmarks.native import measure
from benchmarks.native.plan import LANGUAGES, SPEED
from benchmarks.operations import measure as operations
from benchmarks.operations import plan as operations_plan
from benchmarks.replicated import measure as replicated
from benchmarks.replicated import plan as replicated_plan
from benchmarks.results import FILE, Results
from benchmarks.rush import parts as rush
from benchmarks.rush import plan as rush_plan
from benchmarks.sale import frozen
from benchmarks.sale import measure as sale
from benchmarks.support import jvm, peers
from benchmarks.systems import mysql
from benchmarks.systems.processes import PROJECT

QUICK_S = 0.5
PART_S = 2400.0
"""A part that takes longer counts as stuck."""
CLEAN_UP_S = 10.0


class Part(NamedTuple):
    """A benchmark with rounds. `run` takes the results, the rounds and the measured seconds of each run."""

    run: Callable[[Results, int, float], None]
    needs: Sequence[Callable[[], object]] = ()
    """These run before the first part, so that a failed build or download does not end a long run."""
    rounds: int = 3
    seconds: float = 3.0


def require_root() -> None:
    if os.geteuid() != 0:
        sys.exit("Network namespaces and the databases need root. Run this as root, or use `make bench`.")


def _rush(part: str, *needs: Callable[[], object]) -> Part:
    return Part(partial(rush.run_part, part), needs, seconds=rush_plan.SECONDS)


PEERS = (require_root, peers.install)
REPLICATED = (*PEERS, capacity.require_compiled_build, jvm.build)
IN_ROUNDS = {
    replicated_plan.SPEED: Part(replicated.speed, REPLICATED, 5, replicated_plan.SECONDS),
    replicated_plan.PAUSES: Part(
        lambda results, trials, _: replicated.pauses(results, trials), REPLICATED, 5
    ),
    sale.PART: Part(sale.run, (*PEERS, mysql.install), seconds=sale.SECONDS),
    frozen.PART: Part(lambda results, trials, _: frozen.run(results, trials), PEERS, rounds=5),
    rush_plan.PEERS: _rush(rush_plan.PEERS, *PEERS),
    rush_plan.CLIENTS: _rush(rush_plan.CLIENTS, *(one.build for one in rush_plan.ALL_CLIENTS if one.build)),
    rush_plan.CRASH: _rush(rush_plan.CRASH),
    plan.NETWORK: Part(compare.run, PEERS),
    failover.PART: Part(lambda results, trials, _: failover.run(results, trials), [require_root], rounds=5),
    capacity.PART: Part(capacity.run, [capacity.require_compiled_build], capacity.ROUNDS),
    SPEED: Part(measure.speed, (peers.install, *(language.build for language in LANGUAGES))),
    operations_plan.PART: Part(
        operations.run,
        (capacity.require_compiled_build, *operations_plan.WORKERS.values()),
        seconds=operations_plan.SECONDS,
    ),
}
FIGURES = {
    "sizing": sizing.figures,
    "permit_sizing": sizing.permit_figures,
    "queue_failover": queue_failover.figures,
    "resume": resume.figures,
    "gateway": gateway.figures,
    "balancers": balancers.figures,
    "startup": startup.figures,
}
"""These parts set their own sizes and trials. Only `balancers` needs more than the product."""
PARTS = (*IN_ROUNDS, *FIGURES)


def run_part(part: str, path: Path, quick: bool) -> None:
    results = Results.read(path)
    if timed := IN_ROUNDS.get(part):
        timed.run(results, *((1, QUICK_S) if quick else (timed.rounds, timed.seconds)))
    else:
        for figure in FIGURES[part](quick):
            results.add_figure(part, figure)
            print_figures([figure])
    results.finish(part)
    results.write(path)


def run_parts(parts: list[str], path: Path, *, quick: bool) -> list[str]:
    """Replace the results of these parts, and return those that did not finish."""
    failed = []
    for part in parts:
        results = Results.read(path)
        results.forget(part)
        results.write(path)
        began = time.monotonic()
        process = multiprocessing.get_context("fork").Process(target=run_part, args=(part, path, quick))
        process.start()
        process.join(PART_S)
        if process.is_alive():
            os.kill(process.pid, signal.SIGINT)  # Lets it stop its servers and remove its namespaces.
            process.join(CLEAN_UP_S)
            process.kill()
            process.join()
        print(
            f"== {part}: {'FAILED' if process.exitcode else 'done'} after {time.monotonic() - began:.0f} s",
            flush=True,
        )
        if process.exitcode:
            failed.append(part)
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"default: {', '.join(PARTS)}")
    parser.add_argument("--draft", action="store_true", help="print the tables, and change no page")
    parser.add_argument("--quick", action="store_true", help="a draft that only checks that the parts run")
    options = parser.parse_args()
    parts, draft = options.parts or list(PARTS), options.draft or options.quick
    if unknown := set(parts) - set(PARTS):
        parser.error(f"unknown part {min(unknown)!r}: choose from {', '.join(PARTS)}")
    for need in dict.fromkeys(need for part in parts if part in IN_ROUNDS for need in IN_ROUNDS[part].needs):
        need()
    path = peers.TOOLS / "draft.json" if draft else PROJECT / FILE
    if draft or not options.parts:
        Results().write(path)
    failed = run_parts(parts, path, quick=options.quick)
    if draft:
        tables = (block(Results.read(path)) for block in page.BLOCKS.values())
        print(*(table for table in tables if table != NOT_MEASURED), sep="\n\n")
    else:
        page.write_pages()
        print("Wrote the pages. Start at benchmarks/tables/README.md.")
    if failed:
        sys.exit(f"These parts failed: {' '.join(failed)}. See their errors above, and repeat them by name.")


if __name__ == "__main__":
    main()
