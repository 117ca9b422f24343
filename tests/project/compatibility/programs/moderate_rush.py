"""A shop gets 700 buyers a second for a slow key, and knows only the error kind `timeout`."""

import asyncio

from ticketing import TicketBroker, TicketError

broker = TicketBroker.from_config()


async def buy():
    try:
        async with broker.lock("tickets", wait=1):
            await asyncio.sleep(0.05)
            return 200
    except TicketError as error:
        return 409 if error.kind == "timeout" else 500


async def main():
    await broker.wait_ready(30)
    buyers = []
    for _ in range(80):
        buyers += [asyncio.create_task(buy()) for _ in range(35)]
        await asyncio.sleep(0.05)
    statuses = await asyncio.gather(*buyers)
    assert set(statuses) == {200, 409}, f"{statuses.count(500)} of {len(statuses)} buyers got 500"


asyncio.run(main())
