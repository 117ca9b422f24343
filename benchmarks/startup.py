"""Time the commands against the floor: an interpreter that only imports typer, rich, asyncio and ssl.

Each round runs the floor and every command once, in a shuffled order. A command's ratio is to the floor of the same
round, so a slow spell of the machine affects both. The table gives the median and the quartiles of the rounds.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

from benchmarks.figure import Figure
from ticketing.operate.local.cluster import DevCluster

CHECKOUT = Path(__file__).parents[1]
FLOOR = "floor"
PUBLISHED_ROUNDS = 15


class Case(NamedTuple):
    """One command line. `KEY` stands for a key that is new in each run."""

    words: str
    terminal: bool = False
    source: Path = CHECKOUT


class Times(NamedTuple):
    """What one run took."""

    wall_s: float
    cpu_s: float


CASES = {
    "--help": Case("--help"),
    "--help on a terminal": Case("--help", terminal=True),
    "status": Case("status"),
    "status on a terminal": Case("status", terminal=True),
    "acquire": Case("acquire KEY --lease 1"),
    "run": Case("run KEY -- true"),
}


def run_once(case: Case | None, environment: dict[str, str]) -> Times:
    """Run a case, or the floor, and read all of its output."""
    arguments = ["-c", "import typer, rich, asyncio, ssl"]
    if case is not None:
        arguments = ["-m", "ticketing", *case.words.replace("KEY", f"startup/{time.time_ns()}").split()]
    ours, theirs = os.openpty() if case and case.terminal else os.pipe()
    began_s = time.perf_counter()
    # With -m, the interpreter takes the package from the working directory.
    process = subprocess.Popen(
        [sys.executable, *arguments], stdout=theirs, env=environment, cwd=case.source if case else CHECKOUT
    )
    os.close(theirs)
    with contextlib.suppress(OSError):  # A terminal ends with an error.
        while os.read(ours, 1 << 16):
            pass
    _, status, usage = os.wait4(process.pid, 0)
    wall_s = time.perf_counter() - began_s
    os.close(ours)
    process.returncode = os.waitstatus_to_exitcode(status)
    if process.returncode:
        raise RuntimeError(f"`python {' '.join(arguments)}` exited with {process.returncode}")
    return Times(wall_s, usage.ru_utime + usage.ru_stime)


def measure(cases: dict[str, Case], rounds: int) -> dict[str, list[Times]]:
    """Return each case's times by round. An extra first round fills the bytecode caches."""
    times: dict[str, list[Times]] = {name: [] for name in (FLOOR, *cases)}
    with DevCluster(3) as cluster:
        cluster.wait_for(cluster.view, "a leader", within_s=60)
        environment = {name: value for name, value in os.environ.items() if not name.startswith("TICKETING_")}
        environment |= {"TICKETING_CONFIG": str(cluster.config), "TERM": "xterm"}
        environment |= {"NO_COLOR": "", "PYTHONDONTWRITEBYTECODE": ""}
        for _ in range(rounds + 1):
            for name in random.sample(list(times), len(times)):
                times[name].append(run_once(cases.get(name), environment))
    return {name: runs[1:] for name, runs in times.items()}


def figures(quick: bool) -> list[Figure]:
    """Return the floor's time, and each command's ratio to it."""
    times = measure(CASES, 1 if quick else PUBLISHED_ROUNDS)
    floor_s = [run.wall_s for run in times.pop(FLOOR)]
    found = [Figure.median("The floor", [seconds * 1000 for seconds in floor_s], "ms")]
    for name, runs in times.items():
        ratios = [run.wall_s / seconds for run, seconds in zip(runs, floor_s, strict=True)]
        command, _, where = name.partition(" ")
        found.append(Figure.median(f"`{command}` {where}".strip(), ratios, "times the floor"))
    return found


def row(name: str, runs: list[Times], floor: list[Times]) -> str:
    cells = [name, f"{statistics.median(run.wall_s for run in runs) * 1000:.0f} ms"]
    for clock in range(len(Times._fields)):
        ratios = [run[clock] / base[clock] for run, base in zip(runs, floor, strict=True)]
        low, middle, high = statistics.quantiles(ratios, n=4, method="inclusive")
        cells.append(f"{middle:.2f} ({low:.2f} to {high:.2f})")
    return f"| {' | '.join(cells)} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=30, help="at least 2")
    parser.add_argument("--baseline", type=Path, help="another checkout, to time in the same rounds")
    options = parser.parse_args()
    if options.rounds < 2:
        parser.error("--rounds must be at least 2, or there is no spread")
    if options.baseline and not (options.baseline / "ticketing/__main__.py").exists():
        parser.error(f"{options.baseline} is not a checkout: it has no ticketing/__main__.py")
    cases = {}
    for name, case in CASES.items():
        cases[name] = case
        if options.baseline:
            cases[f"{name}, baseline"] = case._replace(source=options.baseline)
    times = measure(cases, options.rounds)
    print("| Command | Time | Ratio to the floor | Ratio in CPU time |\n| --- | --- | --- | --- |")
    for name, runs in times.items():
        print(row(name, runs, times[FLOOR]))


if __name__ == "__main__":
    main()
