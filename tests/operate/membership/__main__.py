"""Search the operator procedures for dead ends, or replay one schedule."""

import argparse
import functools
import gc
import sys
from concurrent.futures import ProcessPoolExecutor

from tests.operate.membership.scenario import PROCEDURES
from tests.operate.membership.search import parse, play, scratch, search


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.operate.membership", description=__doc__)
    parser.add_argument("procedures", nargs="*", metavar="PROCEDURE", help=f"default: {' '.join(PROCEDURES)}")
    parser.add_argument("--one", type=int, metavar="N", help="at most N runs with one event per procedure")
    parser.add_argument("--two", type=int, metavar="N", help="at most N runs with two events per procedure")
    parser.add_argument("--seed", type=int, default=0, help="chooses the runs within those limits")
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--replay", nargs="+", metavar="WORD", help="a schedule, such as: grow 12:power-cut")
    options = parser.parse_args()
    if options.replay:
        with scratch() as directory:
            scenario, violation = play(*parse(options.replay), directory)
        print(*scenario.operator.transcript, violation or "The property holds.", sep="\n")
        return int(violation is not None)
    gc.set_threshold(50_000)  # The runs make many short-lived objects.
    names, failed = options.procedures or list(PROCEDURES), False
    report = functools.partial(print, flush=True)
    one = functools.partial(search, limits=(options.one, options.two), seed=options.seed, report=report)
    with ProcessPoolExecutor(options.jobs) as pool:
        for name, result in zip(names, pool.map(one, names), strict=True):
            pairs, missed = (sum(len(mix) == 2 for mix in mixes) for mixes in (result.mixes, result.missed))
            report(
                f"{name}: {len(result.states)} states; {result.runs[1]} runs with one event and {result.runs[2]} with"
                f" two; {pairs} of {pairs + missed} pairs of event kinds; {result.skipped} schedules skipped;"
                f" {len(result.violations)} violations"
            )
            failed |= bool(result.violations)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
