"""On SIGTERM, a service finishes its sale, lets its leader save, and leaves no key locked."""

import asyncio
import signal

from ticketing import BrokerClosed, TicketBroker

broker = TicketBroker.from_config()
started, stop, done = asyncio.Barrier(3), asyncio.Event(), set()


async def sell():
    async with broker.lock("seat"):
        await started.wait()
        await stop.wait()
        await asyncio.sleep(1)
    done.add("sold")


async def schedule(ticket):
    try:
        await started.wait()
        await asyncio.Event().wait()
    finally:
        await asyncio.sleep(0.2)
        done.add("lost" if ticket.lost else "saved")


async def campaign():
    try:
        await broker.lead("scheduler", schedule)
    except BrokerClosed:
        done.add("resigned")


async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    work = asyncio.gather(sell(), campaign())
    await started.wait()
    signal.raise_signal(signal.SIGTERM)
    await stop.wait()
    assert await broker.drain(20)
    await work
    async with TicketBroker.from_config() as successor, successor.lock_all(["seat", "scheduler"], wait=5):
        assert done == {"sold", "saved", "resigned"}, done


asyncio.run(main())
