"""A program starts many updates of one account together, on a new broker and again on a connected one."""

import asyncio

from ticketing import TicketBroker

UPDATES = 1_500
"""More than the broker sends at once, so some wait in its backlog."""


async def applied_order(broker, account):
    applied = []

    async def update(number):
        async with broker.lock(account, wait=90):
            applied.append(number)

    await asyncio.gather(*map(update, range(UPDATES)))
    return applied


async def main():
    for attempt in range(3):
        async with TicketBroker.from_config() as broker:
            for state in ("cold", "warm"):
                assert await applied_order(broker, f"account/{attempt}") == list(range(UPDATES)), state


asyncio.run(main())
