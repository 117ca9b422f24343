"""Workers share a counter through the low-level `acquire`."""

import asyncio
import os

from ticketing import TicketBroker


async def main():
    broker = TicketBroker([os.environ["ADDRESS"]], token=os.environ["CLIENT_TOKEN"])
    await broker.wait_ready(30)
    stock, tokens = 300, []

    async def sell():
        nonlocal stock
        async with await broker.acquire("stock", 60, 30, 2) as ticket:
            left = stock
            await asyncio.sleep(0)
            stock = left - 1
            tokens.append(ticket.token)

    await asyncio.gather(*(sell() for _ in range(stock)))
    await broker.aclose()
    assert stock == 0
    assert tokens == sorted(set(tokens))


asyncio.run(main())
