"""A process that runs one seed at a time. Whatever a run does to it, the search gets an outcome and goes on."""

import contextlib
import multiprocessing
import os
import resource
import signal
import time
from multiprocessing.connection import Connection

from tests.sim.campaign import SHOWN, init_worker
from tests.sim.search.families import Family, Outcome

STUCK_S = 600
"""The longest valid runs take about half a minute of CPU time. This leaves room for a busy machine."""
MEMORY_BYTES = 2 << 30
RUNS_MAX = 2_000
"""A process is replaced after this many runs, so that no leak can grow overnight."""


class Worker:
    def __init__(self) -> None:
        self.connection, theirs = multiprocessing.Pipe()
        # A forked process has the code that the search began with, even if the files have changed since.
        self._process = multiprocessing.get_context("fork").Process(target=_serve, args=(theirs,))
        self._process.start()
        theirs.close()
        # With its own group, `close` also ends the processes that a run starts.
        os.setpgid(self._process.pid, 0)
        self._runs = 0

    def begin(self, family: Family, seed: int) -> None:
        self.family, self.seed, self.began_s = family, seed, time.monotonic()
        self._runs += 1
        with contextlib.suppress(ConnectionError):  # `outcome` reports a dead process.
            self.connection.send((family.run, seed))

    @property
    def worn(self) -> bool:
        return self._runs >= RUNS_MAX

    def outcome(self) -> Outcome | None:
        """Return how the run ended, or None while it may still end. Close the worker after a failure."""
        if self.connection.poll():
            try:
                return self.connection.recv()
            except EOFError, ConnectionError:
                self._process.join()
                return Outcome(f"Crashed: the run's process ended with status {self._process.exitcode}", {})
        if time.monotonic() - self.began_s > STUCK_S:
            return Outcome(f"Stuck: the run did not end within {STUCK_S} s", {})
        return None

    def close(self) -> None:
        with contextlib.suppress(
            ProcessLookupError, PermissionError
        ):  # It has ended. macOS raises the latter.
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.join()
        self._process.close()
        self.connection.close()


def _serve(connection: Connection) -> None:
    init_worker()
    with contextlib.suppress(ValueError):  # The limit is lower already, or the system has none.
        resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
    while True:
        run, seed = connection.recv()
        try:
            outcome = run(seed)
        except Exception as error:  # The harness failed outside the part of a run that it guards.
            outcome = Outcome(f"Crashed: {error!r}", {})
        connection.send(outcome._replace(failure=outcome.failure[:SHOWN]))
