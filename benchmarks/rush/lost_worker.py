"""How long a key stands still when a worker freezes with its holder and several waiters."""

from __future__ import annotations

import asyncio
import contextlib
import multiprocessing
import os
import signal
import time

import uvloop

from benchmarks.load import HOLD_S
from benchmarks.systems.processes import die_with_parent, wait_until
from benchmarks.systems.system import LockFactory, System

BUYERS = 5
"""Of each worker."""
SALES = 2 * BUYERS
"""After this many sales of one worker, a fair queue has passed every waiter of the other."""


def pause_s(system: System) -> float:
    """Return the time from the freeze until the other worker has made `SALES` sales."""
    context, key = multiprocessing.get_context("fork"), f"stock-{time.monotonic_ns()}"
    sales, frozen_at = context.RawArray("i", 2), context.RawValue("d")

    async def buy(lock: LockFactory, worker: int) -> None:
        while True:
            async with lock(key):
                if worker == 1 and min(sales) > 3 * SALES:
                    sales[0], frozen_at.value = 0, time.monotonic()
                    os.kill(os.getpid(), signal.SIGSTOP)
                await asyncio.sleep(HOLD_S)
                sales[worker] += 1
            await asyncio.sleep(HOLD_S)  # Without a queue, the same buyer would always win.

    async def work(worker: int) -> None:
        die_with_parent()
        async with system.for_a_rush() as lock:
            await asyncio.gather(*(buy(lock, worker) for _ in range(BUYERS)))

    with contextlib.ExitStack() as stack:
        for worker in range(2):
            process = context.Process(target=lambda number: uvloop.run(work(number)), args=[worker])
            process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
        wait_until(lambda: frozen_at.value and sales[0] >= SALES, "sales after the freeze", system.processes)
        return round(time.monotonic() - frozen_at.value, 2)
