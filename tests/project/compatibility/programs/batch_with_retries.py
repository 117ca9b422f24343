"""Thousands of exports share a semaphore, and each tries six times for a second before it is dropped."""

import asyncio
import time

from ticketing import LockTimeout, ServerBusy, TicketBroker

JOBS, TRIES, WAIT_S = 3500, 6, 1
broker = TicketBroker.from_config()


async def export(start_s):
    """Return None if the job ran, or else how long it tried."""
    await asyncio.sleep(start_s)
    began = time.monotonic()
    for _ in range(TRIES):
        try:
            async with broker.semaphore("exports", 10, wait=WAIT_S):
                await asyncio.sleep(0.1)
        except LockTimeout:
            pass
        except ServerBusy:
            await asyncio.sleep(WAIT_S)
        else:
            return None
    return time.monotonic() - began


async def main():
    await broker.wait_ready(30)
    tried_s = await asyncio.gather(*(export(3 * number / JOBS) for number in range(JOBS)))
    # A slow machine drops more jobs, but none of them early.
    early = [each for each in tried_s if each is not None and each < 0.9 * TRIES * WAIT_S]
    assert not early, f"{len(early)} jobs used up their tries early, one within {min(early):.2f} s"
    assert None in tried_s


asyncio.run(main())
