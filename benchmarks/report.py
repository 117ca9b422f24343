"""Run every published benchmark and regenerate the performance pages, in at most 14 minutes.

Needs root, an idle machine and `make compiled`. A full run discards all earlier results. Each part runs in its own
process and saves its results, so a failed part loses nothing else. Name parts to repeat only those.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

from benchmarks.page import render
from benchmarks.parts import PARTS
from benchmarks.results import FILE, Results
from benchmarks.support import peers
from benchmarks.support.published import TOOLS
from benchmarks.systems.processes import PROJECT, python_module
from tests.compiled.runs import COMPILED, is_current

TOTAL_S = 820.0
"""Leaves time within 14 minutes to stop the last part and to write the pages."""
PART_S = 180.0
CLEAN_UP_S = 10.0


def run_within(command: list[str], seconds: float) -> bool:
    """Return whether the command succeeded in time. Stop its process group in any case."""
    with subprocess.Popen(command, cwd=PROJECT, process_group=0, stdin=subprocess.DEVNULL) as process:
        try:
            return process.wait(seconds) == 0
        except subprocess.TimeoutExpired:
            print(f"Timed out after {seconds:.0f} s.", flush=True)
            return False
        finally:
            process.send_signal(signal.SIGINT)  # Lets it remove its namespaces and directories.
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(CLEAN_UP_S)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def run_parts(names: list[str], path: Path, *, quick: bool) -> list[str]:
    """Replace the results of these parts, and return those that did not finish."""
    with Results.extend(path) as results:
        for name in names:
            results.forget(name)
    deadline = time.monotonic() + TOTAL_S
    failed = []
    for name in names:
        began = time.monotonic()
        command = python_module("benchmarks.parts", name, str(path), *(["--quick"] if quick else []))
        done = began < deadline and run_within(command, min(PART_S, deadline - began))
        print(f"== {name}: {'done' if done else 'FAILED'} after {time.monotonic() - began:.0f} s", flush=True)
        if not done:
            failed.append(name)
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"default: {', '.join(PARTS)}")
    parser.add_argument(
        "--quick", action="store_true", help="only check that the parts run; write to .bench/quick"
    )
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown part {min(unknown)!r}: choose from {', '.join(PARTS)}")
    if os.geteuid() != 0:
        parser.error("network namespaces need root: run this as root, or use `make bench`")
    if not (options.quick or is_current(COMPILED)):
        parser.error("the compiled build is missing or differs from the source: run `make compiled` first")
    peers.main()
    output = TOOLS / "quick" if options.quick else PROJECT
    path = output / FILE.relative_to(PROJECT)
    if not options.parts:
        Results().write(path)
    try:
        failed = run_parts(options.parts or list(PARTS), path, quick=options.quick)
    finally:
        render.write_pages(Results.read(path), output)
    print(f"Wrote {output / 'docs/performance.md'}")
    if failed:
        sys.exit(f"Some parts did not finish. To repeat them, add these arguments: {' '.join(failed)}")


if __name__ == "__main__":
    main()
