"""Poll for a condition. Each function raises `AssertionError` at its deadline."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator

_UNNAMED = "the condition holds"


def _attempts(within_s: float, step_s: float) -> Iterator[Callable[[], float]]:
    """Yield before each probe a function that returns how long to pause if the probe fails.

    The last probe begins after the deadline, because a stall may spoil an earlier one.
    """
    began = probed = time.monotonic()

    def pause_s() -> float:
        # A costly probe or a long wait must leave most of the CPU to what the test waits for.
        now = time.monotonic()
        return max(step_s, min(2 * (now - probed), 2), min((now - began) / 20, 0.1))

    while (probed := time.monotonic()) <= began + within_s:
        yield pause_s
    yield lambda: 0


def until_sync[T](
    probe: Callable[[], T | None], what: str = _UNNAMED, within_s: float = 60.0, step_s: float = 0.02
) -> T:
    """Block until `probe` returns a true value, and return that."""
    for pause_s in _attempts(within_s, step_s):
        if found := probe():
            return found
        time.sleep(pause_s())
    raise AssertionError(f"not within {within_s:g} s: {what}")


async def until_async[T](
    probe: Callable[[], Awaitable[T | None]], what: str, within_s: float = 15.0, step_s: float = 0.01
) -> T:
    """Wait until the async `probe` returns a true value, and return that."""
    for pause_s in _attempts(within_s, step_s):
        if found := await probe():
            return found
        await asyncio.sleep(pause_s())
    raise AssertionError(f"not within {within_s:g} s: {what}")


async def until[T](
    probe: Callable[[], T | None], what: str, within_s: float = 15.0, step_s: float = 0.01
) -> T:
    """Like `until_async`, for a plain function."""

    async def async_probe() -> T | None:
        return probe()

    return await until_async(async_probe, what, within_s, step_s)


async def soon(condition: Callable[[], object]) -> None:
    """Wait for a state in this process, which is cheap enough to check every millisecond."""
    await until(condition, _UNNAMED, within_s=10, step_s=0.001)


async def eventually[T](read: Callable[[], Awaitable[T]], expected: T) -> None:
    """Wait until `read` returns `expected`. A failure shows the last value."""
    for pause_s in _attempts(60, 0.02):
        if (found := await read()) == expected:
            return
        await asyncio.sleep(pause_s())
    raise AssertionError(f"not within 60 s: expected {expected!r}, last read {found!r}")
