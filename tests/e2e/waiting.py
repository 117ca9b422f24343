"""Waiting for a condition with a deadline."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")

STEP_S = 0.01


async def until(probe: Callable[[], T | None], what: str, within_s: float = 15.0) -> T:
    """Poll `probe` until it returns a true value, and return that. Fail at the deadline."""

    async def async_probe() -> T | None:
        return probe()

    return await until_async(async_probe, what, within_s)


async def until_async(probe: Callable[[], Awaitable[T | None]], what: str, within_s: float = 15.0) -> T:
    """Like `until`, for an async probe."""
    deadline = time.monotonic() + within_s
    while True:
        # Only a probe that began after the deadline can fail, because a blocked loop may have spoiled an earlier one.
        last = time.monotonic() > deadline
        if found := await probe():
            return found
        if last:
            raise AssertionError(f"not within {within_s:g} s: {what}")
        await asyncio.sleep(STEP_S)
