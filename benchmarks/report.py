"""Run every published benchmark and regenerate the performance pages.

Needs root, an idle machine, the build from `make compiled` and the tools for Go, Node, Rust and the JVM.
A full run discards all earlier results. Each part runs in its own process, so a failed part loses nothing else.
Name parts to repeat only those. `rush` names all parts of the rush.
"""

from __future__ import annotations

import argparse
import importlib
import multiprocessing
import os
import signal
import sys
import time
from pathlib import Path

from benchmarks import capacity, compare, failover, page, plan
from benchmarks.figure import print_figures
from benchmarks.native import measure
from benchmarks.native.plan import LANGUAGES, REFERENCE, SPEED
from benchmarks.results import FILE, Results
from benchmarks.rush import parts as rush
from benchmarks.rush import plan as rush_plan
from benchmarks.sale import block
from benchmarks.sale import measure as sale
from benchmarks.support import peers
from benchmarks.systems.processes import PROJECT

MODULES = ("sizing", "permit_sizing", "queue_failover", "resume", "gateway", "startup")
"""Each has a function `figures(quick)`."""
PARTS = (
    *compare.SALE_PARTS,
    block.PART,
    *rush_plan.PARTS,
    plan.NETWORK,
    failover.PART,
    capacity.PART,
    SPEED,
    *MODULES,
)
ROUNDS = dict.fromkeys(PARTS, 5) | {rush_plan.CLIENTS: 3, capacity.PART: capacity.ROUNDS}
"""The README's figures need five. A round of all clients takes three minutes, and `MODULES` set their own trials."""
SECONDS, QUICK_S = 3.0, 0.5
PART_S = 2400.0
"""The sale is the longest part: its 180 runs take over 20 minutes."""
CLEAN_UP_S = 10.0


def run_part(part: str, path: Path, quick: bool) -> None:
    results = Results.read(path)
    rounds, seconds = (1, QUICK_S) if quick else (ROUNDS[part], SECONDS)
    if part in rush_plan.PARTS:
        rush.run_part(rush.Run(results, part, rounds, seconds if quick else rush_plan.SECONDS))
    elif part in compare.SALE_PARTS:
        compare.run_sale(results, part, rounds, seconds if quick else sale.SECONDS)
    elif part == block.PART:
        block.run(results, rounds, seconds if quick else sale.SECONDS)
    elif part == plan.NETWORK:
        compare.run(results, part, rounds, seconds)
    elif part == failover.PART:
        failover.run(results, rounds)
    elif part == capacity.PART:
        capacity.run(results, rounds, seconds)
    elif part == SPEED:
        published = [one._replace(rows=tuple(row for row in one.rows if row.published)) for one in LANGUAGES]
        measure.speed(results, [REFERENCE, *published], rounds, seconds)
    else:
        for figure in importlib.import_module(f"benchmarks.{part}").figures(quick):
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
    parser.add_argument(
        "--quick", action="store_true", help="only check that the parts run; write to .bench/quick"
    )
    options = parser.parse_args()
    if unknown := set(options.parts) - {*PARTS, "rush"}:
        parser.error(f"unknown part {min(unknown)!r}: choose from {', '.join(PARTS)}")
    if os.geteuid() != 0:
        parser.error("network namespaces need root: run this as root, or use `make bench`")
    groups = {"rush": rush_plan.PARTS}
    parts = [part for name in options.parts or PARTS for part in groups.get(name, [name])]
    if capacity.PART in parts:
        capacity.require_compiled_build()
    if set(parts) - {capacity.PART, block.PART}:
        peers.install()
    if {SPEED, rush_plan.CLIENTS} & set(parts):
        for client in rush_plan.ALL_CLIENTS:  # Now, so that a failed build does not end a long run.
            if client.build:
                client.build()
    output = peers.TOOLS / "quick" if options.quick else PROJECT
    if not options.parts or not (output / FILE).exists():
        Results().write(output / FILE)
    failed = run_parts(parts, output / FILE, quick=options.quick)
    page.write_pages(output)
    print(f"Wrote {output / 'benchmarks/tables/README.md'}")
    if failed:
        sys.exit(f"Some parts did not finish. To repeat them, add these arguments: {' '.join(failed)}")


if __name__ == "__main__":
    main()
