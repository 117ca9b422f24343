"""Readers wait for a dead writer's lease, while their event loop is blocked until their waits are over."""

import asyncio
import time

from ticketing import TicketBroker

WAITS = (3, 4, 3.5, 5)
broker = TicketBroker.from_config()


async def read(wait):
    async with broker.lock("catalogue", shared=True, wait=wait):
        return True


async def main():
    await broker.wait_ready(30)
    writer = await broker.lock("catalogue", lease=2, auto_extend=False).acquire()
    writer.detach()
    readers = asyncio.gather(*map(read, WAITS))
    await asyncio.sleep(0.5)
    time.sleep(max(WAITS))  # noqa: ASYNC251 - a blocking report
    assert all(await readers)


asyncio.run(main())
