"""A consumer reads a catalogue for each message, and a writer stalls it now and then."""

import asyncio
import contextlib

from ticketing import LockTimeout, TicketBroker

POLLS, MESSAGES = 50, 90
broker = TicketBroker.from_config()
handled = []


async def handle(message):
    while True:
        with contextlib.suppress(LockTimeout):  # The message is delivered again.
            async with broker.lock("catalogue", shared=True, wait=2):
                return handled.append(message)


async def update_catalogue():
    for _ in range(2):
        await asyncio.sleep(0.7)
        async with broker.lock("catalogue"):
            await asyncio.sleep(1.4)


async def main():
    await broker.wait_ready(30)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(update_catalogue())
        for poll in range(POLLS):
            for number in range(MESSAGES):
                tasks.create_task(handle((poll, number)))
            await asyncio.sleep(0.1)
    assert len(handled) == POLLS * MESSAGES


asyncio.run(main())
