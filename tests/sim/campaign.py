"""Run many seeds in parallel, and save progress so that a campaign can resume."""

from __future__ import annotations

import gc
import os
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from itertools import islice
from multiprocessing import parent_process
from pathlib import Path
from threading import Thread
from types import FrameType

from tests.sim.record import Entry, Record, missing, present_commit, present_sources
from tests.sim.run import Result, run_seed

CHUNK = 4
"""Seeds per worker task."""
SAVE_EVERY_S = float(os.environ.get("TICKETING_SIM_SAVE_EVERY_S", "10"))
SHOWN = 600
"""Characters of a violation that are printed."""
YOUNG_OBJECTS = 100_000
"""The garbage collection threshold. Runs create few cycles, and the default costs a tenth of the time."""


class Campaign:
    """Runs the seeds that `record` lacks for the current sources."""

    def __init__(
        self,
        record: Record,
        path: Path | None,
        *,
        sources: str = "",
        say: Callable[[str], None] = print,
        only_first: bool = False,
    ) -> None:
        self.record = record
        self.stopped = False
        self.own = Entry("this run")
        """The totals of this invocation alone."""
        self._path = path
        self._entry = record.entry(sources or present_sources(), present_commit())
        self._say = say
        self._only_first = only_first
        self._began_s = self._saved_s = time.monotonic()

    @property
    def violated(self) -> bool:
        """Whether any seed has failed with these sources, now or in an earlier invocation."""
        return bool(self._entry.violated)

    def stop(self, *_signal: int | FrameType | None) -> None:
        """Finish the running seeds and start no more."""
        self.stopped = True

    def run(self, first: int, last: int, *, jobs: int, minutes: float = 0.0) -> None:
        """Run seeds `first` to `last`. `minutes` is a time limit unless it is 0."""
        until_s = self._began_s + minutes * 60 if minutes else float("inf")
        seeds = missing(list(self._entry.seeds), first, last)
        try:
            if jobs <= 1:
                for seed in seeds:
                    if self.stopped or time.monotonic() > until_s:
                        break
                    self._note(run_seed(seed))
            else:
                self._run_parallel(seeds, jobs, until_s)
        finally:
            self._save()

    def _run_parallel(self, seeds: Iterator[int], jobs: int, until_s: float) -> None:
        with ProcessPoolExecutor(jobs, initializer=_init_worker) as pool:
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
                done, waiting = wait(waiting, timeout=1.0, return_when=FIRST_COMPLETED)
                for future in done:
                    for result in future.result():
                        self._note(result)
                if self.stopped:
                    waiting = {future for future in waiting if not future.cancel()}

    def _note(self, result: Result) -> None:
        self._entry.add(result)
        self.own.add(result)
        if result.failure:
            self._say(f"seed {result.seed}: {result.failure[:SHOWN]}")
            self.stopped |= self._only_first
        if time.monotonic() > self._saved_s + SAVE_EVERY_S:
            self._save()

    def _save(self) -> None:
        now_s = time.monotonic()
        self._entry.real_s += now_s - self._saved_s
        self.own.real_s += now_s - self._saved_s
        self._saved_s = now_s
        if self._path is not None:
            self.record.save(self._path)


def _init_worker() -> None:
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
