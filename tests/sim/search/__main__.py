"""Runs new seeds from a random start, on the simulator, the Python library and the Raft search.

Exits with 1 after a failure. Otherwise, after a signal, it exits with 128 plus the signal number.
"""

import argparse
import os
import random
import signal
import subprocess
import sys
from pathlib import Path

from tests.sim.search import report
from tests.sim.search.families import FAMILIES, STARTS
from tests.sim.search.search import Search

ROOT = Path(__file__).parents[3]
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def _cores() -> int:
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1


def _commit() -> str:
    """A seed replays only on the code that it failed on."""
    command = ["git", "describe", "--always", "--dirty", "--exclude=*"]
    try:
        return (
            "commit "
            + subprocess.check_output(command, cwd=ROOT, text=True, stderr=subprocess.DEVNULL).strip()
        )
    except OSError, subprocess.CalledProcessError:
        return "an unknown commit"


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.search", description=__doc__)
    parser.add_argument("--minutes", type=float, required=True, help="begin no run after this time")
    parser.add_argument("--jobs", type=int, default=_cores(), help="processes (default: one for each core)")
    parser.add_argument(
        "--start",
        type=int,
        default=random.randrange(STARTS),
        help="skip this many seeds of each family (default: a random number)",
    )
    return parser


def _run_until_signal(search: Search, minutes: float, jobs: int) -> int:
    """Return the signal that ended the search, or 0."""
    received = 0

    def interrupt(number: int, _frame: object) -> None:
        nonlocal received
        received = number
        search.interrupt()

    # `nohup` ignores SIGHUP so that the search outlives its terminal.
    handled = [number for number in SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]
    former = {number: signal.signal(number, interrupt) for number in handled}
    try:
        search.run(minutes, jobs)
    finally:
        for number, handler in former.items():
            signal.signal(number, handler)
    return received


def main(words: list[str] | None = None) -> int:
    parser = _parser()
    arguments = parser.parse_args(words)
    if not (arguments.minutes > 0 and arguments.jobs > 0):
        parser.error("--minutes and --jobs must be greater than 0")
    if not 0 <= arguments.start < STARTS:
        parser.error(
            f"--start must be from 0 to {STARTS - 1}, so that each family stays within its own seeds"
        )
    search = Search(FAMILIES, arguments.start)
    search.on_progress = lambda: print(f"So far: {report.count_text(search)}", flush=True)
    search.on_failure = lambda failure: print(report.failure_text(failure), flush=True)
    print(
        f"Searching {_commit()} for {arguments.minutes:g} min in {arguments.jobs} processes,"
        f" with --start {arguments.start}.",
        flush=True,
    )
    received = _run_until_signal(search, arguments.minutes, arguments.jobs)
    print(report.final_text(search))
    if search.failures:
        return 1
    return 128 + received if received else 0


if __name__ == "__main__":
    sys.exit(main())
