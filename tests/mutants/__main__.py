"""Prints the first seed that catches each mutant. Exits 1 if a mutant survives or no longer matches the source."""

import argparse
import functools
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from tests.mutants.catalog import MUTANTS
from tests.mutants.search import ROOT, first_failure, search


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.mutants", description=__doc__)
    parser.add_argument("names", nargs="*", help="run only these mutants")
    parser.add_argument("--check", action="store_true", help="only check that the mutants match the source")
    parser.add_argument("--first", type=int, default=0, help="first seed")
    parser.add_argument("--seeds", type=int, default=3_000, help="seed limit for each mutant")
    parser.add_argument("--minutes", type=float, default=30.0, help="time limit for each mutant")
    parser.add_argument("--jobs", type=int, default=2, help="number of parallel searches")
    parser.add_argument("--failure", action="store_true", help="print each violation")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - {mutant.name for mutant in MUTANTS}:
        parser.error(f"unknown mutant: {', '.join(sorted(unknown))}")
    wanted = [mutant for mutant in MUTANTS if mutant.name in arguments.names] or MUTANTS
    outdated = [mutant for mutant in wanted if not mutant.matches(ROOT)]
    for mutant in outdated:
        print(f"{mutant.name} no longer matches {mutant.file}: update it in tests/mutants/catalog")
    if outdated or arguments.check:
        return 1 if outdated else 0
    last, timeout_s = arguments.first + arguments.seeds - 1, arguments.minutes * 60

    @functools.cache
    def passes_unmutated(seed: int) -> bool:
        result = first_failure(ROOT, seed, seed, timeout_s)
        return result.seed is None and not result.timed_out

    def is_caught(mutant) -> bool:
        result = search(mutant, arguments.first, last, timeout_s)
        caught = result.seed is not None and passes_unmutated(result.seed)
        if result.seed is None:
            verdict = "TIMED OUT" if result.timed_out else "SURVIVED"
        else:
            verdict = f"seed {result.seed}: {result.rule if caught else 'ALSO FAILS WITHOUT THE MUTANT'}"
        detail = f"\n    {result.failure[:600]}" if arguments.failure else ""
        print(f"{mutant.name:36} {verdict} ({result.cpu_s:.1f} s of CPU time){detail}", flush=True)
        return caught

    began = time.monotonic()
    with ThreadPoolExecutor(arguments.jobs) as pool:
        count = sum(pool.map(is_caught, wanted))
    print(f"{count} of {len(wanted)} caught in {time.monotonic() - began:.0f} s")
    return 0 if count == len(wanted) else 1


if __name__ == "__main__":
    sys.exit(main())
