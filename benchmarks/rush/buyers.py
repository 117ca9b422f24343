"""The buyers that run in Python. A `Shop` takes the same rush command as a native worker."""

import asyncio
import contextlib
import logging
import multiprocessing
import os
import random
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from multiprocessing.connection import Connection
from queue import SimpleQueue
from typing import Any

import uvloop

from benchmarks.gateway import HttpClient, HttpError
from benchmarks.load import receive
from benchmarks.systems.ours import ThreeNodes
from benchmarks.systems.processes import die_with_parent
from benchmarks.systems.system import LEASE_S, LockFactory, System
from ticketing import TicketError
from ticketing.operate.local.bench_rush import arrive

THREADS = 2_500
"""Of each process. A buyer who finds none idle does not count as arrived."""


class Sale:
    """One rush command, and the outcomes of its buyers."""

    def __init__(self, command: dict[str, Any]) -> None:
        self._command = command
        self._begin = time.monotonic()
        self.options = {"max_waiting": command["max_waiting"]} if command["max_waiting"] else {}
        """Of each lock call."""
        self._ended: list[tuple[str, float]] = []

    async def run(self, buyer: Callable[[], Awaitable[None]]) -> None:
        await arrive(buyer, self._command["rate"], self._command["seconds"], time.monotonic_ns)

    def order(self) -> tuple[str, float, float]:
        """Return a buyer's key, and its wait and holding time in seconds."""
        command = self._command
        key = f"{command['prefix']}{random.randrange(command['seats'])}"
        return key, command["wait_ms"] / 1000, command["hold_ms"] / 1000

    def record(self, result: str) -> None:
        """`result` is `served`, or the reason why not. Any thread may call this."""
        self._ended.append((result, time.monotonic()))

    def counts(self) -> dict[str, float]:
        end = self._begin + self._command["seconds"]
        sales = [at for result, at in self._ended if result == "served"]
        return {
            **Counter(result for result, _ in self._ended),
            "sales": sum(at < end for at in sales),
            "first_sales": sum(at < self._begin + 1 for at in sales),
        }


Sell = Callable[[Sale], Awaitable[None]]
Buyers = contextlib.AbstractAsyncContextManager[Sell]


async def _sell_in_tasks(fleet: list[Callable[..., Awaitable[str]]], sale: Sale) -> None:
    async def buyer() -> None:
        sale.record(await random.choice(fleet)(*sale.order(), **sale.options))

    await sale.run(buyer)


def _outcome(error: TicketError) -> str:
    """Count a refusal by `max_waiting` as a timeout, which is all that the other libraries' workers can tell."""
    return "unavailable" if error.unavailable else str(error.kind)


async def _buy(lock: LockFactory, key: str, wait_s: float, hold_s: float, **options: int) -> str:
    try:
        async with lock(key, wait=wait_s, **options):
            await asyncio.sleep(hold_s)
    except TicketError as error:
        return _outcome(error)
    return "served"


async def _buy_from_pool(
    pool: asyncio.Lock, lock: LockFactory, key: str, _wait_s: float, hold_s: float
) -> str:
    """The worker has one lock call, and refuses buyers while it is in use. That sells more than making them wait."""
    if pool.locked():
        return "timeout"
    async with pool, lock(key):
        await asyncio.sleep(hold_s)
    return "served"


@contextlib.asynccontextmanager
async def in_tasks(system: System, workers: int) -> AsyncIterator[Sell]:
    async with contextlib.AsyncExitStack() as stack:
        fleet = []
        for _ in range(workers):
            lock = await stack.enter_async_context(system.for_a_rush())
            buy = partial(_buy_from_pool, asyncio.Lock()) if system.pooled_in_a_rush else _buy
            fleet.append(partial(buy, lock))
            async with lock(f"first-{os.getpid()}"):
                pass  # Connects before the clock starts.
        yield partial(_sell_in_tasks, fleet)


@contextlib.asynccontextmanager
async def in_threads(system: ThreeNodes) -> AsyncIterator[Sell]:
    def buy(key: str, wait_s: float, hold_s: float, **options: int) -> str:
        try:
            with lock(key, wait=wait_s, **options):
                time.sleep(hold_s)
        except TicketError as error:
            return _outcome(error)
        return "served"

    # An executor and its futures would cost as much CPU as the library, so each thread is woken directly.
    idle: list[SimpleQueue[Sale]] = []

    def work(sales: SimpleQueue[Sale]) -> None:
        while True:
            sale = sales.get()
            sale.record(buy(*sale.order(), **sale.options))
            idle.append(sales)

    async def sell(sale: Sale) -> None:
        async def wake() -> None:
            if idle:
                idle.pop().put(sale)

        await sale.run(wake)
        while len(idle) < THREADS:
            await asyncio.sleep(0.01)

    with system.blocking("") as lock:
        for _ in range(THREADS):
            idle.append(SimpleQueue())
            threading.Thread(target=work, args=[idle[-1]], daemon=True).start()
        yield sell


@contextlib.asynccontextmanager
async def over_http(port: int, token: str) -> AsyncIterator[Sell]:
    idle: list[HttpClient] = []

    async def buy(key: str, wait_s: float, hold_s: float, **options: int) -> str:
        while idle and idle[-1].closed:
            idle.pop()
        try:
            client = idle.pop() if idle else await connections.enter_async_context(HttpClient(port, token))
            grant = await client.post("/v1/acquire", key=key, wait=wait_s, lease=LEASE_S, **options)
            await asyncio.sleep(hold_s)
            await client.post("/v1/release", key=key, token=grant["token"])
        except OSError, EOFError:
            return "unavailable"
        except HttpError as error:
            idle.append(client)
            return error.code
        idle.append(client)
        return "served"

    async with contextlib.AsyncExitStack() as connections:
        yield partial(_sell_in_tasks, [buy])


class Shop:
    """A forked process in which buyers run."""

    def __init__(self, buyers: Buyers, ca: str) -> None:
        context = multiprocessing.get_context("fork")
        self._pipe, child_end = context.Pipe()
        self._process = context.Process(target=lambda: uvloop.run(_serve(buyers, ca, child_end)), daemon=True)
        self._process.start()
        self.pid = self._process.pid
        child_end.close()
        self.result()  # Waits until it has connected.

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
    async with buyers as sell:
        pipe.send({})
        while True:
            await sell(sale := Sale(await asyncio.to_thread(pipe.recv)))
            pipe.send(sale.counts())
