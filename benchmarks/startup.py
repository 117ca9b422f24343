"""Time the commands against the floor: an interpreter that only imports typer, rich, asyncio and ssl.

Each round runs the floor and every command once, in a shuffled order. A command's ratio is to the floor of the same
round, so a slow spell of the machine affects both.
"""

import contextlib
import os
import random
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import NamedTuple

from benchmarks.figure import Figure
from benchmarks.support.cluster import serving
from benchmarks.systems.processes import PROJECT

FLOOR = "The floor"
ROUNDS = 15


class Case(NamedTuple):
    """The interpreter's arguments. `KEY` stands for a key that is new in each run."""

    words: str
    terminal: bool = False


CASES = {
    FLOOR: Case("-c 'import typer, rich, asyncio, ssl'"),
    "`--help`": Case("-m ticketing --help"),
    "`--help` on a terminal": Case("-m ticketing --help", terminal=True),
    "`status`": Case("-m ticketing status"),
    "`status` on a terminal": Case("-m ticketing status", terminal=True),
    "`acquire`": Case("-m ticketing acquire KEY --lease 1"),
    "`run`": Case("-m ticketing run KEY -- true"),
}


def time_ms(case: Case, environment: dict[str, str]) -> float:
    """Run a case, and read all of its output."""
    command = [sys.executable, *shlex.split(case.words.replace("KEY", f"startup/{time.time_ns()}"))]
    ours, theirs = os.openpty() if case.terminal else os.pipe()
    began_s = time.perf_counter()
    with subprocess.Popen(command, stdout=theirs, env=environment, cwd=PROJECT) as process:
        os.close(theirs)
        with contextlib.suppress(OSError):  # A terminal ends with an error.
            while os.read(ours, 1 << 16):
                pass
    os.close(ours)
    if process.returncode:
        raise RuntimeError(f"`python {case.words}` exited with {process.returncode}; see its error above")
    return (time.perf_counter() - began_s) * 1000


def figures(quick: bool) -> Iterator[Figure]:
    """Yield the floor's time, and each command's ratio to it."""
    with serving() as cluster:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("TICKETING_")}
        environment |= {"TICKETING_CONFIG": str(cluster.dev.config), "TERM": "xterm"}
        environment |= {"NO_COLOR": "", "PYTHONDONTWRITEBYTECODE": ""}

        def one_round() -> dict[str, float]:
            return {
                name: time_ms(CASES[name], environment) for name in random.sample(list(CASES), len(CASES))
            }

        one_round()  # Fills the bytecode caches.
        rounds = [one_round() for _ in range(1 if quick else ROUNDS)]
    yield Figure.median(FLOOR, [times[FLOOR] for times in rounds], "ms")
    for name in CASES:
        if name != FLOOR:
            yield Figure.median(name, [times[name] / times[FLOOR] for times in rounds], "times the floor")
