"""The buyers that run in Python. A `Shop` takes the same rush command as a native worker."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import multiprocessing
import os
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection
from typing import Any

import uvloop

from benchmarks.figure import percentile
from benchmarks.gateway import HttpClient, HttpError
from benchmarks.load import receive
from benchmarks.systems.ours import ThreeNodes
from benchmarks.systems.processes import die_with_parent
from benchmarks.systems.system import LEASE_S, System
from ticketing import TicketError
from ticketing.cli.local.bench_rush import arrive, outcome

Buy = Callable[[str, float, float], Awaitable[str]]
"""Takes a key, a wait and a holding time in seconds. Returns `served`, or the reason why not."""
Buyers = contextlib.AbstractAsyncContextManager[Buy]
THREADS_MAX = 3_000


@contextlib.asynccontextmanager
async def in_tasks(system: ThreeNodes) -> AsyncIterator[Buy]:
    async def buy(key: str, wait_s: float, hold_s: float) -> str:
        try:
            async with lock(key, wait=wait_s):
                await asyncio.sleep(hold_s)
        except TicketError as error:
            return outcome(error)
        return "served"

    async with system.asynchronous("") as lock:
        yield buy


@contextlib.asynccontextmanager
async def in_threads(system: ThreeNodes) -> AsyncIterator[Buy]:
    def buy(key: str, wait_s: float, hold_s: float) -> str:
        try:
            with lock(key, wait=wait_s):
                time.sleep(hold_s)
        except TicketError as error:
            return outcome(error)
        return "served"

    with system.blocking("") as lock, ThreadPoolExecutor(THREADS_MAX) as threads:
        yield lambda *arguments: asyncio.wrap_future(threads.submit(buy, *arguments))


@contextlib.asynccontextmanager
async def over_http(port: int, token: str) -> AsyncIterator[Buy]:
    idle: list[HttpClient] = []

    async def buy(key: str, wait_s: float, hold_s: float) -> str:
        while idle and idle[-1].closed:
            idle.pop()
        try:
            client = idle.pop() if idle else await connections.enter_async_context(HttpClient(port, token))
            grant = await client.post("/v1/acquire", key=key, wait=wait_s, lease=LEASE_S)
            await asyncio.sleep(hold_s)
            await client.post("/v1/release", key=key, token=grant["token"])
        except (OSError, EOFError):
            return "unavailable"
        except HttpError as error:
            idle.append(client)
            return error.code
        idle.append(client)
        return "served"

    async with contextlib.AsyncExitStack() as connections:
        yield buy


@contextlib.asynccontextmanager
async def behind_a_pool(system: System) -> AsyncIterator[Buy]:
    """Only the wait for the pool is limited, so the server never sees a buyer who gives up."""
    pool = asyncio.Semaphore(system.pool_size)

    async def buy(key: str, wait_s: float, hold_s: float) -> str:
        try:
            async with asyncio.timeout(wait_s):
                await pool.acquire()
        except TimeoutError:
            return "timeout"
        async with lock(key):
            await asyncio.sleep(hold_s)
        pool.release()
        return "served"

    async with system.pooled() as lock:
        # Opens the pool's connections before the clock starts.
        await asyncio.gather(*(buy(f"first-{os.getpid()}-{n}", 1, 0) for n in range(system.pool_size)))
        yield buy


async def rush(buy: Buy, command: dict[str, Any]) -> dict[str, float]:
    prefix, seats = command["prefix"], command["seats"]
    wait_s, hold_s = command["wait_ms"] / 1000, command["hold_ms"] / 1000
    begin = time.monotonic() + command["warm_up_s"]
    end = begin + command["seconds"]
    counts: Counter[str] = Counter()
    refusals_s = []

    async def buyer() -> None:
        asked = time.monotonic()
        result = await buy(f"{prefix}{random.randrange(seats)}", wait_s, hold_s)
        counts[result] += 1
        if result == "served":
            counts["sales"] += begin <= time.monotonic() < end
        elif result == "busy":
            refusals_s.append(time.monotonic() - asked)

    await arrive(buyer, command["rate"], command["warm_up_s"] + command["seconds"], time.monotonic_ns)
    return {**counts, "busy_p99_ms": percentile(refusals_s or [0], 99) * 1000}


class Shop:
    """A forked process whose buyers share one client."""

    def __init__(self, buyers: Buyers, ca: str) -> None:
        context = multiprocessing.get_context("fork")
        self._pipe, child_end = context.Pipe()
        self._process = context.Process(target=lambda: uvloop.run(_serve(buyers, ca, child_end)), daemon=True)
        self._process.start()
        self.pid = self._process.pid
        child_end.close()
        receive(self._pipe)

    def begin(self, **command: object) -> None:
        self._pipe.send(command)

    def result(self) -> dict[str, float]:
        return receive(self._pipe)

    def close(self) -> None:
        self._process.kill()
        self._process.join()
        self._pipe.close()


async def _serve(buyers: Buyers, ca: str, pipe: Connection) -> None:
    die_with_parent()
    logging.disable(logging.WARNING)  # The results count what the client would warn of.
    os.environ["SSL_CERT_FILE"] = ca  # redis-py would load all public CAs for each connection.
    async with buyers as buy:
        if (result := await buy(f"first-{os.getpid()}", 30, 0)) != "served":
            raise RuntimeError(f"the first lock failed with `{result}`; check that the servers run")
        pipe.send("ready")
        while True:
            pipe.send(await rush(buy, await asyncio.to_thread(pipe.recv)))
