"""An operator revokes the lock of a frozen worker, which has more buyers in the queue."""

import asyncio
import multiprocessing
import os
import signal
import subprocess
import sys
from pathlib import Path

from ticketing import TicketBroker

LEASE = 60


async def freeze_with_waiters():
    broker = TicketBroker.from_config()

    async def buy():
        async with broker.lock("stock", wait=LEASE, lease=LEASE):
            await asyncio.sleep(1)
            os.kill(os.getpid(), signal.SIGSTOP)

    await asyncio.gather(*(buy() for _ in range(4)))


async def buy_after_a_revocation():
    async with TicketBroker.from_config() as broker:
        (holder,) = (await broker.inspect("stock")).holders
        buyer = asyncio.create_task(broker.lock("stock", wait=LEASE / 3).acquire())
        await asyncio.sleep(1)
        admin = Path(os.environ["TICKETING_CONFIG"]).with_name("admin.toml")
        revoke = [
            "locks",
            "revoke",
            "stock",
            str(holder.token),
            "--reason",
            "frozen",
            "--admin-config",
            admin,
        ]
        await asyncio.to_thread(
            subprocess.run, [sys.executable, "-P", "-m", "ticketing", *revoke, "--yes"], check=True
        )
        await (await buyer).release()


worker = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(freeze_with_waiters()))
worker.start()
try:
    os.waitpid(worker.pid, os.WUNTRACED)
    asyncio.run(buy_after_a_revocation())
finally:
    worker.kill()
