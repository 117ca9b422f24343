"""An import starts all its rows at once. Together they block the event loop for longer than their wait."""

import asyncio
import time

from ticketing import TicketBroker

ROWS = 3_000
broker = TicketBroker.from_config()


async def store(row):
    async with broker.lock(f"row/{row}", wait=3):
        time.sleep(0.002)  # noqa: ASYNC251 - a blocking database driver
        return row


async def main():
    await broker.wait_ready(30)
    assert await asyncio.gather(*map(store, range(ROWS))) == list(range(ROWS))


asyncio.run(main())
