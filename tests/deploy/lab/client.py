"""An application that holds one lock and contends for another: `python client.py CLIENT_TOML`.

It runs inside the lab, with only the installed package. It prints `holding`, then `granted TOKEN SECONDS` for each
contended grant, and `released` after SIGTERM. Any error, overlap or lost lock ends it with a traceback.
"""

import asyncio
import signal
import sys
import time

from ticketing import TicketBroker


async def main():
    broker, stop, inside = TicketBroker.from_config(sys.argv[1]), asyncio.Event(), []
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)

    async def contend():
        while not stop.is_set():
            async with broker.lock("contended", wait=60, lease=15) as ticket:
                inside.append(ticket)
                await asyncio.sleep(0.2)
                assert inside == [ticket], "two holders"
                print("granted", ticket.token, time.monotonic(), flush=True)
                inside.clear()

    contenders = asyncio.gather(contend(), contend())
    async with broker.lock("held", wait=60, lease=30):
        print("holding", flush=True)
        await contenders
    print("released", flush=True)


if __name__ == "__main__":
    asyncio.run(main())
