"""Run the release suites that have no result for this code. Exit with 0 only if all suites have passed.

The results go into tests/release-checks.json. Commit that file, and the next run continues in any clone.
"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import json
import math
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from tools.release_suites import SUITES, Suite

RECORD = Path("tests/release-checks.json")
PASSED, FAILED, DUE = "passed", "FAILED", "not run"
CLEAN_UP_S = 30
POLL_S = 0.1
# make passes its own variables on, and one such as TESTS would make a suite pass with a part of its tests.
_NARROWING = ("MAKEFLAGS", "PYTEST_ADDOPTS", "CONFORMANCE", "DIGESTS", "TESTS", "TICKETING_TESTS_SHORT")


def digest(suite: Suite) -> str | None:
    """Return a hash of the suite's command, inputs and pages, or None if a file has changes that are not committed."""

    def git(*words: str) -> bytes:
        return b"".join(
            subprocess.check_output(["git", *words, "--", *paths, f":!{RECORD}"]) for paths in suite.pathspecs
        )

    if git("status", "--porcelain"):
        return None
    return hashlib.sha256(git("ls-files", "--stage") + suite.command.encode()).hexdigest()[:12]


def recorded() -> dict[str, dict[str, str]]:
    try:
        return json.loads(RECORD.read_bytes()) if RECORD.exists() else {}
    except ValueError as error:
        sys.exit(
            f"Cannot read {RECORD}: {error}. Restore it from git, or delete it to run every suite again."
        )


def record(name: str, **entry: object) -> None:
    lines = [
        f"  {json.dumps(each)}: {json.dumps(found)}" for each, found in (recorded() | {name: entry}).items()
    ]
    draft = Path("build", RECORD.name)
    draft.parent.mkdir(exist_ok=True)
    draft.write_text("{\n" + ",\n".join(sorted(lines)) + "\n}\n")
    draft.replace(RECORD)


def state(suite: Suite, *, again: bool = False) -> str:
    """Return the suite's result for this code, or DUE, or why it cannot run. `again` ignores the result."""
    if (inputs := digest(suite)) is None:
        return "cannot run: commit the changes to its inputs"
    if not again and (found := recorded().get(suite.name, {})).get("inputs") == inputs:
        return found["result"]
    absent = [
        each for each in suite.needs.split() if (os.geteuid() if each == "root" else not shutil.which(each))
    ]
    return f"cannot run: it needs {', '.join(absent)}" if absent else DUE


def run(suite: Suite, must_stop: Callable[[], bool]) -> None:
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
    result = FAILED if process.returncode else PASSED
    if digest(suite) == inputs:
        record(suite.name, result=result, inputs=inputs, seconds=round(time.monotonic() - began))


def stop(process: subprocess.Popen[bytes]) -> None:
    """End what is left of a suite. SIGINT comes first, because it lets pytest stop its servers."""
    for number in (signal.SIGINT, signal.SIGKILL):
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(process.pid, number)
            process.wait(CLEAN_UP_S)


def main(suites: Sequence[Suite]) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--minutes", type=float, default=math.inf, help="the time limit; 0 only prints the results"
    )
    names = [suite.name for suite in suites]
    parser.add_argument("--only", nargs="+", choices=names, help="run these, even if they have a result")
    options = parser.parse_args()
    # A handler that raised could cut the clean-up short, because make repeats a signal that its process group got.
    signals: list[int] = []
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        if number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:  # as under nohup
            signal.signal(number, lambda received, _: signals.append(received))

    end_s = time.monotonic() + 60 * options.minutes
    chosen = [suite for suite in suites if suite.name in (options.only or names)]
    due = [suite for suite in chosen if state(suite, again=bool(options.only)) == DUE]
    for place, suite in enumerate(due, 1):
        if not signals and 60 * suite.minutes <= end_s - time.monotonic():
            heading = f"=== {place} of {len(due)}: {suite.name}"
            print(f"{heading}, about {suite.minutes} min: {suite.command}", flush=True)
            run(suite, lambda: bool(signals) or time.monotonic() >= end_s)
            print(f"{heading}: {state(suite)}", flush=True)
    if signals:
        sys.exit("Stopped. Run `make release-check` to continue.")

    states = {suite: state(suite) for suite in suites}
    for suite, found in states.items():
        print(f"{suite.name:22}{found}" + (f" (about {suite.minutes} min)" if found == DUE else ""))
    passed = list(states.values()).count(PASSED)
    print(f"{passed} of {len(suites)} suites have passed. Commit {RECORD} to keep the results.")
    if DUE in states.values():
        print("Run `make release-check` to continue.")
    if FAILED in states.values():
        print(
            "Fix each failure and commit. If the machine was the cause, run `make release-check ONLY=NAME`."
        )
    return 0 if passed == len(suites) else 1


if __name__ == "__main__":
    sys.exit(main(SUITES))
