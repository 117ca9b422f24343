"""Measures the event loop's load, and its longest iteration, for which heartbeats and clients may have to wait."""

import time
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

WINDOW_NS = 10_000_000_000
"""The reported maximum covers the current window and the previous one."""
SAMPLE_NS = 1_000_000
"""Reading CPU time takes a system call, so iterations that end within this time are measured together."""
PEAK_PERIODS = 7
"""The peak must outlast the minute for which peers remember a busy node's response times."""


class LoopLoad:
    """The share of one core that the loop's thread uses. Near 1, heartbeats are late."""

    def __init__(
        self, clock: Callable[[], float] = time.monotonic, cpu_clock: Callable[[], float] = time.thread_time
    ) -> None:
        self._clock = clock
        self._cpu_clock = cpu_clock
        self._began_s = clock()
        self._began_cpu_s = cpu_clock()
        self._shares: deque[float] = deque([0.0], maxlen=PEAK_PERIODS)

    def end_period(self) -> None:
        """Record the current period and begin the next. Call this every ten seconds."""
        self._shares.append(self._current())
        self._began_s = self._clock()
        self._began_cpu_s = self._cpu_clock()

    @property
    def latest(self) -> float:
        """The share in the last whole period."""
        return self._shares[-1]

    @property
    def peak(self) -> float:
        """The highest share in the recent periods, including the current one."""
        return max(self._current(), *self._shares)

    def _current(self) -> float:
        # One request would fill a period that has only just begun.
        elapsed_s = max(self._clock() - self._began_s, 1.0)
        used_s = self._cpu_clock() - self._began_cpu_s
        return round(min(used_s / elapsed_s, 1.0), 3)


class IterationTime(NamedTuple):
    """The cost of one iteration. `cpu_ns` is lower than `elapsed_ns` if the process was preempted."""

    elapsed_ns: int
    """From the first call into the node to the end of the flush."""
    cpu_ns: int
    """Thread CPU time since the previous sample, so it includes work outside the node."""


class LongestIteration:
    """Tracks the longest iteration of the last 10 to 20 seconds."""

    __slots__ = (
        "_began_ns",
        "_clock",
        "_cpu_clock",
        "_cpu_ns",
        "_current",
        "_previous",
        "_sampled_ns",
        "_window_ends_ns",
    )

    def __init__(
        self,
        clock: Callable[[], int] = time.monotonic_ns,
        cpu_clock: Callable[[], int] = time.thread_time_ns,
    ) -> None:
        self._clock = clock
        self._cpu_clock = cpu_clock
        self._cpu_ns = cpu_clock()
        self._began_ns = clock()
        self._sampled_ns = self._began_ns - SAMPLE_NS
        self._window_ends_ns = self._began_ns + WINDOW_NS
        self._previous = self._current = IterationTime(0, 0)

    def began(self) -> None:
        """Mark the start of an iteration."""
        self._began_ns = self._clock()

    def ended(self) -> None:
        """Mark the end of its flush."""
        now_ns = self._clock()
        if now_ns - self._sampled_ns < SAMPLE_NS:
            return
        self._sampled_ns, cpu_ns = now_ns, self._cpu_clock()
        current = self._current
        if now_ns >= self._window_ends_ns:
            self._window_ends_ns = now_ns + WINDOW_NS
            self._previous, current = current, IterationTime(0, 0)
        elapsed_ns, used_ns = now_ns - self._began_ns, cpu_ns - self._cpu_ns
        if elapsed_ns > current.elapsed_ns or used_ns > current.cpu_ns:
            current = IterationTime(max(elapsed_ns, current.elapsed_ns), max(used_ns, current.cpu_ns))
        self._current = current
        self._cpu_ns = cpu_ns

    @property
    def longest(self) -> IterationTime:
        """The maximum on each clock. The two values may come from different iterations."""
        previous, current = self._previous, self._current
        return IterationTime(
            max(previous.elapsed_ns, current.elapsed_ns), max(previous.cpu_ns, current.cpu_ns)
        )
