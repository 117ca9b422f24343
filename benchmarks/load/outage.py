"""Measures the longest gap between grants around a fault, with a steady stream of acquires on distinct keys."""

from __future__ import annotations

import asyncio
import itertools
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, ClassVar, TypedDict

from benchmarks.systems.system import AsyncClient, BlockingClient

INTERVAL_S = 0.01
SETTLED = 50
"""Grants required before the fault."""
RECOVERED = 50
"""The trial ends after this many grants of requests sent after the fault."""
SETTLE_S = 30.0
RECOVER_S = 30.0
THREADS = 300
"""Enough threads for a blocking client to wait out three seconds of arrivals."""
BEFORE_S = 0.05
"""How far before the fault to look for the last grant."""


class Outage(TypedDict):
    """One trial."""

    gap_s: float
    failed: int
    """Requests that ended without a grant."""
    lost: int
    """Locks granted before the fault that turned out not to be held on release."""


def longest_gap(granted: Sequence[float], fault_at: float) -> float:
    """Return the longest time between consecutive grants, starting shortly before the fault."""
    seen = sorted(at for at in granted if at > fault_at - BEFORE_S)
    return max(after - before for before, after in itertools.pairwise(seen))


class _Callers:
    """Sends one acquire every INTERVAL_S until stopped."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self.granted: list[tuple[float, float, Any]] = []
        """(request time, grant time, grant)"""
        self.failed = 0
        self._under_way: set[asyncio.Task[None]] = set()

    async def ask_on(self) -> None:
        due = time.perf_counter()
        number = 0
        while True:
            task = asyncio.ensure_future(self._ask(f"outage-{number}"))
            self._under_way.add(task)
            task.add_done_callback(self._under_way.discard)
            number += 1
            due += INTERVAL_S
            await asyncio.sleep(max(0.0, due - time.perf_counter()))

    async def _ask(self, key: str) -> None:
        asked = time.perf_counter()
        try:
            grant = await self._client.acquire(key)
        except Exception:  # each client has its own errors, and all count as a failed request
            self.failed += 1
            return
        self.granted.append((asked, time.perf_counter(), grant))

    async def until(self, what: str, count: int, asked_after: float, within_s: float) -> None:
        """Wait for `count` grants of requests sent after `asked_after`."""
        deadline = time.perf_counter() + within_s
        while sum(asked > asked_after for asked, _, _ in self.granted) < count:
            if time.perf_counter() > deadline:
                raise TimeoutError(f"{what}: not within {within_s:.0f} s")
            await asyncio.sleep(INTERVAL_S)

    def drop(self) -> None:
        for task in self._under_way:
            task.cancel()


class Threaded:
    """Adapts a blocking client to asyncio with a thread pool."""

    style: ClassVar[str] = "async"

    def __init__(self, client: BlockingClient) -> None:
        self._client = client
        self._threads = ThreadPoolExecutor(THREADS)
        self._numbers = itertools.count()

    async def open(self) -> None:
        """Do nothing: the blocking client is already open."""

    async def acquire(self, key: str) -> Any:
        loop = asyncio.get_running_loop()
        return await loop.run_in_executor(self._threads, self._client.acquire, next(self._numbers), key)

    async def release(self, grant: Any) -> None:
        await asyncio.get_running_loop().run_in_executor(self._threads, self._client.release, grant)

    async def close(self) -> None:
        self._threads.shutdown(wait=False, cancel_futures=True)


async def run_outage(client: AsyncClient, emit: Any) -> Outage:
    """Print `{"leader": …}` once grants are flowing, then read the time of the fault from stdin."""
    callers = _Callers(client)
    asking = asyncio.ensure_future(callers.ask_on())
    try:
        await callers.until("service before the fault", SETTLED, 0.0, SETTLE_S)
        leader = getattr(client, "leader", None)
        emit({"leader": await leader() if leader is not None else None})
        fault_at = float(await asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline))
        await callers.until("service after the fault", RECOVERED, fault_at, RECOVER_S)
    finally:
        asking.cancel()
        callers.drop()
    lost = 0
    for _, at, grant in list(callers.granted):
        if at < fault_at:
            try:
                await client.release(grant)
            except RuntimeError:
                lost += 1
    gap_s = longest_gap([at for _, at, _ in callers.granted], fault_at)
    return {"gap_s": round(gap_s, 4), "failed": callers.failed, "lost": lost}
