"""Runs any checkout's `turn_job.py` with a chosen measure: `python turn_meter.py MEASURE JOB NODES`.

Each checkout has a job that fits its own internals. All of them read `time.perf_counter_ns`, which the product does
not use, so replacing that function measures old and new versions in the same way.
"""

import runpy
import sys
import time
from collections.abc import Callable
from types import FrameType


def call_counter() -> Callable[[], int]:
    """Start counting calls of the product's Python functions, and return a function that reads the count."""
    count = 0

    def profile(frame: FrameType, event: str, _argument: object) -> None:
        nonlocal count
        if event == "call" and frame.f_globals.get("__name__", "").startswith("ticketing."):
            count += 1

    sys.setprofile(profile)
    return lambda: count


if __name__ == "__main__":
    _, measure, *sys.argv = sys.argv
    if measure != "wall":
        time.perf_counter_ns = call_counter() if measure == "calls" else time.thread_time_ns
    runpy.run_path(sys.argv[0], run_name="__main__")
