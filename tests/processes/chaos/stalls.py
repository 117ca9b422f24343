"""Detects stalls of the host, so that a report can tell them from cluster outages."""

import threading
import time
from types import TracebackType

EVERY_S = 0.05
STALL_S = 0.3
"""Shorter delays are ignored."""


class Stalls:
    """A context manager whose thread sleeps repeatedly and measures how late it wakes."""

    def __init__(self) -> None:
        self.seen: list[tuple[float, float]] = []
        """(planned wake time, delay) of each stall."""
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="stalls", daemon=True)

    def __enter__(self) -> Stalls:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, value: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._over.set()
        self._thread.join()

    def _run(self) -> None:
        while not self._over.is_set():
            due = time.monotonic() + EVERY_S
            self._over.wait(EVERY_S)
            late_s = time.monotonic() - due
            if late_s > STALL_S:
                self.seen.append((due, late_s))

    def within(self, begin: float, end: float) -> float:
        """Return the stalled seconds within an interval."""
        return sum(max(0.0, min(end, due + late_s) - max(begin, due)) for due, late_s in self.seen)

    @property
    def longest_s(self) -> float:
        return max((late_s for _, late_s in self.seen), default=0.0)
