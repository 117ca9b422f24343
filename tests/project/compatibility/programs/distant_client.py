"""A job on another continent locks a batch of free keys, and then finds one key taken."""

import asyncio
import os

from ticketing import LockTimeout, TicketBroker

FILES = 6_000
broker = TicketBroker([os.environ["DISTANT_ADDRESS"]], token=os.environ["CLIENT_TOKEN"])


async def copy(file, wait):
    try:
        async with broker.lock(f"file/{file}", wait=wait):
            return "copied"
    except LockTimeout as error:
        return "outage" if error.unavailable else "in use"


async def main():
    await broker.wait_ready(30)
    results = await asyncio.gather(*(copy(file, wait=2) for file in range(FILES)))
    assert set(results) == {"copied"}, f"{results.count('copied')} of {FILES} free files were copied"
    async with TicketBroker.from_config() as nearby, nearby.lock("file/0"):
        assert await copy(0, wait=0.5) == "in use"


asyncio.run(main())
