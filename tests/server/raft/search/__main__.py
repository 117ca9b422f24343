"""Searches hostile Raft schedules. Exits with 1 if one fails, or if none reaches some departure from the thesis."""

import argparse
import gc
import sys
import time
from collections import Counter

from tests.server.raft.search.observed import Reached
from tests.server.raft.search.run import QUICK, explain, missed, run_seed

PROGRESS_EVERY = 1_000


def seed_range(text):
    first, last = map(int, text.split(".."))
    if first > last:
        raise argparse.ArgumentTypeError(f"{text} is empty; put the lower seed first")
    return range(first, last + 1)


def campaign(seeds):
    reached, failed = Counter(), 0
    for count, seed in enumerate(seeds, 1):
        result = run_seed(seed)
        reached += result.reached
        if result.failure:
            failed += 1
            print(f"seed {seed}: {result.failure}; shrink it with --seed {seed}", flush=True)
        if count % PROGRESS_EVERY == 0 or count == len(seeds):
            print(
                f"{count} of {len(seeds)} schedules, {failed} failed, {time.process_time():.0f} s of CPU time",
                flush=True,
            )
    for each in Reached:
        print(f"{reached[each]:10} {each}")
    if never := missed(reached):
        print(f"Never reached: {'; '.join(never)}. Run more seeds, or add a tactic to the adversary.")
    return not failed and not never


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.server.raft.search", description=__doc__)
    parser.add_argument("--seeds", type=seed_range, default=QUICK, metavar="FIRST..LAST", help="inclusive")
    parser.add_argument("--seed", type=int, help="print one schedule, shrunk if it fails")
    arguments = parser.parse_args()
    gc.set_threshold(100_000)  # The default spends much of the time on schedules that are still running.
    if arguments.seed is None:
        return 0 if campaign(arguments.seeds) else 1
    print(explain(arguments.seed))
    return 1 if run_seed(arguments.seed).failure else 0


if __name__ == "__main__":
    sys.exit(main())
