"""Run the simulator: `--seed N` replays one run, and `--seeds A..B` runs many.

Exits with 1 after a violation. After a signal it finishes the running seeds, prints the totals, and exits with 128
plus the signal number.
"""

import argparse
import signal
import sys
from types import FrameType

from tests.sim.campaign import Campaign
from tests.sim.run import run_seed


def run_one(seed: int, *, log: bool, digest: bool, messages: bool) -> int:
    result = run_seed(seed, log=log, digest=digest, messages=messages)
    if digest:
        print(f"digest {result.digest}")
    print(result.failure or "no violation")
    totals = Campaign(say=lambda _line: None)
    totals.add(result)
    print(totals)
    return 1 if result.failure else 0


def run_many(first: int, last: int, *, jobs: int, minutes: float, only_first: bool) -> int:
    """Run a range of seeds within the time limit, and return the exit status."""
    campaign = Campaign(only_first=only_first)
    received: list[int] = []

    def stop(number: int, _frame: FrameType | None) -> None:
        received.append(number)
        campaign.stop()

    former = {number: signal.signal(number, stop) for number in (signal.SIGINT, signal.SIGTERM)}
    try:
        campaign.run(first, last, jobs=jobs, minutes=minutes)
    finally:
        for number, handler in former.items():
            signal.signal(number, handler)
    print(campaign)
    if first + campaign.count <= last:
        print(f"To continue: --seeds {first + campaign.count}..{last}")
    if campaign.violated:
        return 1
    return 128 + received[0] if received else 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description=__doc__)
    parser.add_argument("--seed", type=int, help="replay one run")
    parser.add_argument("--log", action=argparse.BooleanOptionalAction, default=True, help="print the trace")
    parser.add_argument("--messages", action="store_true", help="include peer messages")
    parser.add_argument("--digest", action="store_true", help="print a digest of the log")
    parser.add_argument("--seeds", help="A..B, both included")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    parser.add_argument("--minutes", type=float, default=0.0, help="time limit")
    parser.add_argument("--first", action="store_true", help="stop at the first violation")
    arguments = parser.parse_args()
    if arguments.seed is not None:
        return run_one(
            arguments.seed, log=arguments.log, digest=arguments.digest, messages=arguments.messages
        )
    first, _, last = (arguments.seeds or "0..99").partition("..")
    return run_many(
        int(first),
        int(last or first),
        jobs=arguments.jobs,
        minutes=arguments.minutes,
        only_first=arguments.first,
    )


if __name__ == "__main__":
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)  # Allow piping the trace into `head`.
    sys.exit(main())
