"""A price update waits its turn among buyers who have the same wait, but whose requests end after 1 s."""

import asyncio
import contextlib
import time

from ticketing import TicketBroker

BUYERS_A_SECOND, SALE_S = 1500, 7
shop, office = TicketBroker.from_config(), TicketBroker.from_config()


async def buy():
    with contextlib.suppress(Exception):
        async with asyncio.timeout(1), shop.lock("tickets", wait=30):
            await asyncio.sleep(0.02)


async def update_price(start_s):
    await asyncio.sleep(start_s)
    async with office.lock("tickets", wait=30):
        pass


async def main():
    await asyncio.gather(shop.wait_ready(30), office.wait_ready(30))
    updates = asyncio.gather(*(update_price(quarter / 4) for quarter in range(4 * SALE_S)))
    began, buyers = time.monotonic(), []
    while (elapsed_s := time.monotonic() - began) < SALE_S:
        buyers += [asyncio.create_task(buy()) for _ in range(int(elapsed_s * BUYERS_A_SECOND) - len(buyers))]
        await asyncio.sleep(0.01)
    await asyncio.gather(*buyers)
    await updates


asyncio.run(main())
