"""Finds a simulator seed that catches each mutant, and records it in seeds.json.

Exits with 1 if a mutant survives or no longer matches the source, or if a seed fails without any mutant.
"""

import argparse
import sys
import time
from concurrent.futures import FIRST_COMPLETED, wait

from tests.sim.mutants import seeds
from tests.sim.mutants.candidates import next_batch
from tests.sim.mutants.catalog import BY_NAME, MUTANTS
from tests.sim.mutants.mutant import ROOT, Mutant
from tests.sim.mutants.search import first_catch, workers
from tests.sim.mutants.show import show


def refresh(wanted: list[Mutant], minutes: float, jobs: int) -> bool:
    """Share the time equally among the mutants that are not caught yet. Return whether all went well."""
    known = seeds.load()
    recorded = {mutant.name: known[mutant.name] for mutant in MUTANTS if mutant.name in known}
    batches = dict.fromkeys(wanted, 0)
    """The mutants that are not caught yet, and how many tasks each has had."""
    until_s = time.monotonic() + minutes * 60
    running, failing, healthy = {}, {}, True

    def next_task() -> tuple[Mutant, list[int]]:
        mutant = min(batches, key=batches.get)
        entry = recorded.setdefault(mutant.name, seeds.Recorded())
        batches[mutant] += 1
        if batches[mutant] == 1 and entry.seed is not None:
            return mutant, [entry.seed]
        return mutant, next_batch(mutant, entry)

    with workers(jobs) as pool:
        while True:
            while batches and len(running) < jobs and time.monotonic() < until_s:
                mutant, candidates = next_task()
                running[pool.submit(first_catch, mutant, candidates, until_s)] = mutant
            if not running:
                break
            for task in wait(running, return_when=FIRST_COMPLETED).done:
                mutant = running.pop(task)
                if mutant not in batches:
                    continue
                if task.exception() is not None:
                    print(f"{mutant.name:36} BREAKS THE SIMULATOR: {task.exception()!r}", flush=True)
                    healthy = False
                    del batches[mutant]
                elif (catch := task.result()) is None:
                    recorded[mutant.name].rule = ""
                elif catch.unmutated_failure:
                    failing[catch.seed] = catch.unmutated_failure
                else:
                    print(f"{mutant.name:36} seed {catch.seed}: {catch.failure[:120]}", flush=True)
                    recorded[mutant.name] = seeds.Recorded(catch.seed, catch.rule)
                    del batches[mutant]
                seeds.save(recorded)
    for mutant, count in batches.items():
        outcome = f"SURVIVED {recorded[mutant.name].searched} seeds" if count else "NOT TRIED"
        wanted_check = f' (only "{mutant.rule}" counts)' if mutant.strict else ""
        print(f"{mutant.name:36} {outcome}{wanted_check}")
    if batches:
        names = " ".join(mutant.name for mutant in batches)
        print(f"{len(batches)} of {len(wanted)} not caught. To continue: python -m tests.sim.mutants {names}")
    for seed, failure in list(failing.items())[:5]:
        print(f"seed {seed} FAILS WITHOUT A MUTANT ({len(failing)} seeds do): {failure[:300]}")
    return healthy and not batches and not failing


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", help="refresh only these mutants")
    parser.add_argument("--check", action="store_true", help="only check that the mutants match the source")
    parser.add_argument(
        "--show", action="store_true", help="show the named mutants being caught; record nothing"
    )
    parser.add_argument("--verbose", action="store_true", help="with --show: add the seed and the violation")
    parser.add_argument("--minutes", type=float, default=30.0, help="time limit for the whole command")
    parser.add_argument("--jobs", type=int, default=2, help="processes")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - BY_NAME.keys():
        parser.error(
            f"unknown mutant: {', '.join(sorted(unknown))}. tests/sim/mutants/seeds.json lists them all"
        )
    if arguments.show and not arguments.names:
        parser.error("--show needs the name of a mutant, such as extension-not-counted")
    wanted = [mutant for mutant in MUTANTS if mutant.name in arguments.names] or MUTANTS
    outdated = [mutant for mutant in wanted if not mutant.matches(ROOT)]
    for mutant in outdated:
        print(f"{mutant.name} no longer matches {mutant.file}: update it in tests/sim/mutants/catalog")
    current = [mutant for mutant in wanted if mutant not in outdated]
    if arguments.show:
        caught = show(current, arguments.minutes, verbose=arguments.verbose)
    else:
        caught = arguments.check or refresh(current, arguments.minutes, arguments.jobs)
    return 0 if caught and not outdated else 1


if __name__ == "__main__":
    sys.exit(main())
