"""Run the release suites that have no result for this code. Exit with 0 only if all suites have passed.

The results go into tests/release-checks.json. Commit that file, and the next run continues in any clone.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence

from ticketing import __version__
from tools.release_carry import carry
from tools.release_record import (
    FAILED,
    PASSED,
    RECORD,
    Entry,
    count_attempts,
    digest,
    is_committed,
    record,
    recorded,
)
from tools.release_suites import SEARCHED, SUITES, Suite

DUE = "not run"
CLEAN_UP_S = 30
POLL_S = 0.1
# make passes its own variables on, and one such as TESTS would make a suite pass with a part of its tests.
_NARROWING = ("MAKEFLAGS", "PYTEST_ADDOPTS", "CONFORMANCE", "DIGESTS", "TESTS", "TICKETING_TESTS_SHORT")


def state(suite: Suite, *, again: bool = False) -> str:
    """Return the suite's result for this code, or DUE, or why it cannot run. `again` ignores the result."""
    if not is_committed(suite):
        return "cannot run: commit the changes to its inputs"
    entry = recorded().get(suite.name)
    if not again and entry is not None and entry["inputs"] == digest(suite):
        return entry["result"]
    absent = [
        each for each in suite.needs.split() if (os.geteuid() if each == "root" else not shutil.which(each))
    ]
    return f"cannot run: it needs {', '.join(absent)}" if absent else DUE


def describe(suite: Suite, found: str, release: str) -> str:
    """Return the suite's state for the final table, with its attempts and the commits that it was carried over."""
    notes = [f"about {suite.minutes} min"] if found == DUE else []
    attempts, failures = count_attempts(suite.name, release)
    if attempts > 1 or failures:
        notes.append(f"{failures} of {attempts} attempts failed")
    text = f"{found} ({'; '.join(notes)})" if notes else found
    carried = recorded()[suite.name].get("carried", []) if found == PASSED else []
    return "\n".join([text, *(f"  carried over {each['commit']}: {each['reason']}" for each in carried)])


def run(suite: Suite, release: str, must_stop: Callable[[], bool]) -> None:
    """Run the suite and record its result. A suite that is stopped, or whose inputs change meanwhile, gets none."""
    inputs, began = digest(suite), time.monotonic()
    environment = {name: value for name, value in os.environ.items() if not name.startswith(_NARROWING)}
    environment["TICKETING_TESTS_STRICT"] = "1"
    process = subprocess.Popen(
        suite.command, shell=True, env=environment, stdin=subprocess.DEVNULL, start_new_session=True
    )
    try:
        while process.poll() is None:
            if must_stop():
                return
            time.sleep(POLL_S)
    finally:
        stop(process)
    if not is_committed(suite) or digest(suite) != inputs:
        return
    attempts, failures = count_attempts(suite.name, release)
    entry: Entry = {
        "result": FAILED if process.returncode else PASSED,
        "inputs": inputs,
        "seconds": round(time.monotonic() - began),
        "release": release,
        "attempts": attempts + 1,
        "failures": failures + bool(process.returncode),
    }
    record(suite.name, entry)


def stop(process: subprocess.Popen[bytes]) -> None:
    """End what is left of a suite. SIGINT comes first, because it lets pytest stop its servers."""
    for number in (signal.SIGINT, signal.SIGKILL):
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(process.pid, number)
            process.wait(CLEAN_UP_S)


def parse(names: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--minutes", type=float, default=math.inf, help="the time limit; 0 only prints the results"
    )
    parser.add_argument(
        "--only",
        nargs="+",
        choices=names,
        help="run these, even if they have a result; with --carry, carry only these",
    )
    parser.add_argument(
        "--carry", metavar="COMMIT", help="keep the results that this repair cannot change; run nothing"
    )
    parser.add_argument("--reason", default="", help="why the repair cannot change them")
    options = parser.parse_args()
    if (options.carry is None) == bool(options.reason.strip()):
        parser.error(
            "a carried result needs its commit and a reason: make release-check CARRY=COMMIT REASON='...'"
        )
    return options


def run_due(chosen: Sequence[Suite], release: str, minutes: float, *, again: bool) -> None:
    """Run the suites that have no result and fit the time."""
    # A handler that raised could cut the clean-up short, because make repeats a signal that its process group got.
    signals: list[int] = []
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        if number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
            signal.signal(number, lambda received, _: signals.append(received))

    end_s = time.monotonic() + 60 * minutes
    due = [suite for suite in chosen if state(suite, again=again) == DUE]
    for place, suite in enumerate(due, 1):
        if not signals and 60 * suite.minutes <= end_s - time.monotonic():
            heading = f"=== {place} of {len(due)}: {suite.name}"
            print(f"{heading}, about {suite.minutes} min: {suite.command}", flush=True)
            run(suite, release, lambda: bool(signals) or time.monotonic() >= end_s)
            print(f"{heading}: {state(suite)}", flush=True)
    if signals:
        sys.exit("Stopped. Run `make release-check` to continue.")


def main(suites: Sequence[Suite], release: str) -> int:
    names = [suite.name for suite in suites]
    options = parse(names)
    chosen = [suite for suite in suites if suite.name in (options.only or names)]
    if options.carry is None:
        run_due(chosen, release, options.minutes, again=bool(options.only))
    elif not carry(suites, chosen, options.carry, options.reason, release):
        print(
            f"No result was carried. Each suite can see {options.carry}, does not depend on it, or had no result before"
            " it. Carry several commits one by one, oldest first."
        )

    states = {suite: state(suite) for suite in suites}
    for suite, found in states.items():
        print(f"{suite.name:22}{describe(suite, found, release)}")
    passed = list(states.values()).count(PASSED)
    print(
        f"{passed} of {len(suites)} suites have passed. Commit {RECORD} and {SEARCHED} to keep the results."
    )
    if DUE in states.values():
        print("Run `make release-check` to continue.")
    if FAILED in states.values():
        print(
            "Fix each failure and commit. If the machine was the cause, run `make release-check ONLY=NAME`."
        )
    return 0 if passed == len(suites) else 1


if __name__ == "__main__":
    sys.exit(main(SUITES, __version__))
