"""A box office. Every replica sells seats, and the elected one keeps the sales report. See ../README.md."""

import asyncio
import os
import re
import signal
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from aiohttp import web

from ticketing import BrokerClosed, Ticket, TicketBroker, TicketError

PORT = int(os.environ.get("PORT", "8080"))
LEASE_SECONDS = int(os.environ.get("LEASE_SECONDS", "5"))
DRAIN_SECONDS = int(os.environ.get("DRAIN_SECONDS", "20"))
PAYMENT_MS = int(os.environ.get("PAYMENT_MS", "200"))
REPORT_FILE = Path(os.environ.get("REPORT_FILE", "report.txt"))


async def sell(broker: TicketBroker, request: web.Request) -> web.Response:
    """Sell one seat under its lock. The broker extends the lease, and cancels the payment if that fails."""
    if not re.fullmatch("[0-9]{1,9}", digits := request.match_info["seat"]):
        return web.Response(status=400, text="that is not a seat; send its number\n")
    seat, receipt = int(digits), None  # "017" and "17" must lock the same key.
    try:
        # Five replicas with 10 waiting buyers each fill the wait with payments of 200 ms. More would only time out.
        lock = broker.lock(f"seat/{seat}", wait=10, lease=LEASE_SECONDS, cancel_on_loss=True, max_waiting=10)
        async with lock as ticket:
            print(f"selling seat {seat} with token {ticket.token}", flush=True)
            # This pause stands for the sale. A real one stores the token before it reads, and writes only while that
            # token is still the highest, as fenced_transaction does. A payment needs an idempotency key instead.
            await asyncio.sleep(PAYMENT_MS / 1000)
            receipt = ticket.token
            print(f"sold seat {seat}", flush=True)
    except TicketError as error:
        if receipt is None:
            return web.Response(status=error.http_status, text="the seat was not sold\n")
        print(f"the sale stands, although its release failed: {error}", file=sys.stderr)
    return web.Response(text=f"{receipt}\n")


def save_report(token: int) -> None:
    """Store the report.

    A real store records the election's fencing token before the leader reads, and accepts a write only while that
    token is still the highest.
    """
    time.sleep(1)  # stands for an upload
    with REPORT_FILE.open("a") as report:
        report.write(f"report by token {token}\n")


async def finish_in_thread(function: Callable[[], None]) -> None:
    """Run blocking code on a thread, and delay any cancellation until it has ended."""
    thread = asyncio.get_running_loop().run_in_executor(None, function)
    cancellation = None
    while not thread.done():
        try:
            await asyncio.wait([thread])
        except asyncio.CancelledError as error:
            cancellation = error
    thread.result()
    if cancellation is not None:
        raise cancellation


async def keep_report(ticket: Ticket) -> None:
    """Lead until `lead` cancels this work, and then save the report."""
    print(f"leading with token {ticket.token}", flush=True)
    try:
        await asyncio.Event().wait()  # stands for the leader's duties
    finally:
        if not ticket.lost:  # Otherwise a successor may have saved a newer report.
            await finish_in_thread(partial(save_report, ticket.token))
        print("stopped leading", flush=True)


async def campaign(broker: TicketBroker) -> None:
    """Stand for election until the broker drains."""
    try:
        await broker.lead("report", keep_report, lease=LEASE_SECONDS)
    except BrokerClosed as closed:
        if closed.__cause__ is not None:  # the work failed while it stopped
            raise


async def main() -> None:
    """Serve until a signal arrives or the election fails."""
    async with TicketBroker.from_config() as broker:
        app = web.Application()
        app.router.add_post("/seats/{seat}", partial(sell, broker))
        server = web.AppRunner(app, shutdown_timeout=DRAIN_SECONDS)
        await server.setup()
        await web.TCPSite(server, "127.0.0.1", PORT).start()

        stop = asyncio.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        election = asyncio.create_task(campaign(broker))
        election.add_done_callback(lambda _: stop.set())
        print(f"listening on 127.0.0.1:{server.addresses[0][1]}", flush=True)
        await stop.wait()

        # Both start at once: the server waits for its requests, and the drain ends those that wait for a lock.
        answered = asyncio.create_task(server.cleanup())
        if not await broker.drain(DRAIN_SECONDS):
            # The leases are no longer extended. Leaving `asyncio.run` cancels the remaining work.
            raise TimeoutError("work outlasted the drain and was stopped; raise DRAIN_SECONDS")
        await answered
        await election
    print("stopped", flush=True)


if __name__ == "__main__":
    try:
        asyncio.run(main())
    except (TicketError, OSError) as failure:
        sys.exit(f"the box office failed: {failure}")
