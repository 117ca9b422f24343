"""Shares a time among families of runs, and keeps their totals."""

import time
from collections import Counter
from collections.abc import Callable, Iterable
from multiprocessing.connection import wait
from typing import NamedTuple

from tests.sim.search.families import Family, Outcome
from tests.sim.search.worker import Worker

FAILURES_MAX = 100
"""The search then ends, because a frequent failure would only repeat itself all night."""
POLL_S = 0.2
PROGRESS_S = 60


class Failure(NamedTuple):
    family: Family
    seed: int
    text: str


class Totals:
    """One family's part of a search."""

    def __init__(self, first_seed: int) -> None:
        self.first_seed = first_seed
        self.next_seed = first_seed
        self.runs = 0
        self.spent_s = 0.0
        self.exercised: Counter[str] = Counter()


class Search:
    """Each family begins `start` seeds after its first one."""

    def __init__(self, families: Iterable[Family], start: int) -> None:
        self.totals = {family: Totals(family.first_seed + start) for family in families}
        self.failures: list[Failure] = []
        self.on_failure: Callable[[Failure], None] = lambda _failure: None
        self.on_progress: Callable[[], None] = lambda: None
        """Called about once a minute."""
        self._workers: list[Worker] = []
        self._interrupted = False

    def interrupt(self) -> None:
        """Abandon the runs that are under way. The totals do not count them."""
        self._interrupted = True

    def run(self, minutes: float, jobs: int) -> None:
        """Begin runs until the time is up, and then wait for the last ones."""
        until_s = time.monotonic() + minutes * 60
        progress_s = time.monotonic() + PROGRESS_S
        try:
            for _ in range(jobs):
                self._begin(Worker())
            while self._workers and not self._interrupted and len(self.failures) < FAILURES_MAX:
                wait([worker.connection for worker in self._workers], POLL_S)
                for worker in list(self._workers):
                    if outcome := worker.outcome():
                        self._count(worker, outcome)
                        self._continue(worker, failed=bool(outcome.failure), until_s=until_s)
                if time.monotonic() > progress_s:
                    progress_s = time.monotonic() + PROGRESS_S
                    self.on_progress()
        finally:
            while self._workers:
                self._workers.pop().close()

    def _begin(self, worker: Worker) -> None:
        family = min(self.totals, key=self._use_of_share)
        worker.begin(family, self.totals[family].next_seed)
        self.totals[family].next_seed += 1
        self._workers.append(worker)

    def _use_of_share(self, family: Family) -> float:
        running_s = sum(time.monotonic() - each.began_s for each in self._workers if each.family is family)
        return (self.totals[family].spent_s + running_s) / family.share

    def _count(self, worker: Worker, outcome: Outcome) -> None:
        totals = self.totals[worker.family]
        totals.runs += 1
        totals.spent_s += time.monotonic() - worker.began_s
        totals.exercised.update(outcome.exercised)
        if outcome.failure:
            self.failures.append(Failure(worker.family, worker.seed, outcome.failure))
            self.on_failure(self.failures[-1])

    def _continue(self, worker: Worker, *, failed: bool, until_s: float) -> None:
        """Replace a process after a failure, because what that run left behind could fail the next one."""
        self._workers.remove(worker)
        if time.monotonic() >= until_s:
            worker.close()
        elif failed or worker.worn:
            worker.close()
            self._begin(Worker())
        else:
            self._begin(worker)
