"""Polling with a time limit."""

from __future__ import annotations

import time
from collections.abc import Iterator


def attempts(within_s: float, every_s: float = 0.1) -> Iterator[None]:
    """Yield at once, then after each pause, until the time is up."""
    deadline_s = time.monotonic() + within_s
    yield
    while time.monotonic() < deadline_s:
        time.sleep(every_s)
        yield
