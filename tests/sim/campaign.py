"""Run many seeds in parallel."""

import gc
import os
import signal
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from itertools import islice
from multiprocessing import parent_process
from threading import Thread

from tests.sim.run import Result, run_seed
from tests.sim.world import S

CHUNK = 4
"""Seeds per worker task."""
SHOWN = 600
"""Characters of a violation that are printed."""
YOUNG_OBJECTS = 100_000
"""The garbage collection threshold. Runs create few cycles, and the default costs a tenth of the time."""
SUMMED = (
    "events",
    "virtual_ns",
    "cpu_s",
    "grants",
    "elections",
    "conflicts",
    "changes",
    "snapshots",
    "resumes",
    "controls",
)


class Campaign:
    """Runs seeds, reports each violation to `say`, and keeps totals."""

    def __init__(self, *, say: Callable[[str], None] = print, only_first: bool = False) -> None:
        self.count = self.violated = 0
        self.stopped = False
        self.totals: Counter[str] = Counter()
        self._say = say
        self._only_first = only_first

    def stop(self) -> None:
        """Finish the seeds that the workers have, and start no more."""
        self.stopped = True

    def run(self, first: int, last: int, *, jobs: int, minutes: float = 0.0) -> None:
        """Run seeds `first` to `last`, without gaps. `minutes` is a time limit unless it is 0."""
        until_s = time.monotonic() + minutes * 60 if minutes else float("inf")
        seeds = iter(range(first, last + 1))
        with ProcessPoolExecutor(jobs, initializer=init_worker) as pool:
            waiting: set[Future[list[Result]]] = set()
            while True:
                # Queue one extra chunk, so that no worker is idle.
                while len(waiting) <= jobs and not self.stopped and time.monotonic() < until_s:
                    chunk = list(islice(seeds, CHUNK))
                    if not chunk:
                        break
                    waiting.add(pool.submit(_run_chunk, chunk))
                if not waiting:
                    return
                done, waiting = wait(waiting, return_when=FIRST_COMPLETED)
                for future in done:
                    for result in future.result():
                        self.add(result)

    def add(self, result: Result) -> None:
        self.count += 1
        self.totals.update({name: getattr(result, name) for name in SUMMED})
        if result.failure:
            self.violated += 1
            self._say(f"seed {result.seed}: {result.failure[:SHOWN]}")
            self.stopped |= self._only_first

    def __str__(self) -> str:
        total = self.totals
        return (
            f"{self.count} seeds, {self.violated} violated; {total['events']} events;"
            f" {total['virtual_ns'] / S:.0f} virtual s in {total['cpu_s']:.0f} s of CPU time;"
            f" {total['grants']} grants, {total['elections']} elections, {total['conflicts']} log conflicts,"
            f" {total['changes']} membership changes, {total['snapshots']} snapshots, {total['resumes']} resumes,"
            f" {total['controls']} changes of controls"
        )


def init_worker() -> None:
    """Ignore the process group's signals, so that running seeds finish, and exit if the parent dies."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    gc.set_threshold(YOUNG_OBJECTS)
    Thread(target=_exit_with_parent, daemon=True).start()


def _exit_with_parent() -> None:
    parent_process().join()
    os._exit(1)


def _run_chunk(seeds: list[int]) -> list[Result]:
    return [run_seed(seed) for seed in seeds]
