"""A seat-booking service that never sells a seat twice, however many copies of it run. See README.md."""

from __future__ import annotations

import argparse
import asyncio
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from aiohttp import web

from ticketing import LeaseLost, LockTimeout, ServerBusy, Ticket, TicketBroker, TicketError
from ticketing.fencing import StaleTokenError, advance_marks, create_marks

LEASE_S = 5
"""How long a lost copy of the service blocks its seats. The broker extends the lease while a sale runs."""


class Sales:
    """The database. It has no unique constraint, so only the lock and fencing prevent a double sale."""

    def __init__(self, path: str) -> None:
        self._path = path
        with self._transaction() as db:
            create_marks(db)
            db.execute("CREATE TABLE IF NOT EXISTS sales (seat INTEGER, customer TEXT)")

    def owners(self, ticket: Ticket, seats: list[int]) -> dict[int, str]:
        """Return the owner of each seat that is sold."""
        with self._transaction() as db:
            # Fence the read too. Otherwise an earlier holder could still sell a seat after this check.
            advance_marks(db, ticket)
            query = "SELECT seat, customer FROM sales WHERE seat = ?"
            return dict(row for seat in seats for row in db.execute(query, (seat,)))

    def sell(self, ticket: Ticket, seats: list[int], customer: str) -> None:
        """Record a sale, or raise `StaleTokenError` if a later holder has checked one of the seats."""
        with self._transaction() as db:
            advance_marks(db, ticket)
            db.executemany("INSERT INTO sales VALUES (?, ?)", [(seat, customer) for seat in seats])

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self._path, timeout=30)) as db, db:
            yield db


async def authorize_payment() -> None:
    """Stand in for slow external work that must not run inside a database transaction."""
    await asyncio.sleep(0.05)


async def pay_while_held(ticket: Ticket) -> None:
    """Authorize the payment. If the lease is lost first, cancel the payment and raise `LeaseLost`."""
    # `cancel_on_loss` could also strike while a thread records the sale, which would hide the outcome.
    if not ticket.lost:
        payment, loss = asyncio.create_task(authorize_payment()), asyncio.ensure_future(ticket.lost)
        try:
            await asyncio.wait([payment, loss], return_when=asyncio.FIRST_COMPLETED)
            if payment.done():
                return payment.result()
        finally:
            payment.cancel()
            loss.cancel()
    raise LeaseLost("nothing was booked, because the lock on the seats was lost; repeat the request")


async def book(broker: TicketBroker, sales: Sales, seats: list[int], customer: str) -> dict[int, str]:
    """Sell all the seats unless one is sold, and return their owners. Repeating a call is safe."""
    owners: dict[int, str] = {}
    try:
        # Seats want wait=0. A waiting set reserves its free seats too, and so does each set that waits behind it, so
        # one slow payment could block a whole row.
        async with broker.lock_all([f"seat/{seat}" for seat in seats], wait=0, lease=LEASE_S) as ticket:
            owners = await asyncio.to_thread(sales.owners, ticket, seats)
            if not owners:
                await pay_while_held(ticket)
                await asyncio.to_thread(sales.sell, ticket, seats, customer)
                owners = dict.fromkeys(seats, customer)
    except TicketError:
        if not owners:  # A recorded sale stands, even if the release failed.
            raise
    return owners


async def serve(database: str, port: int) -> None:
    """Serve `PUT /seats/SEAT,SEAT/CUSTOMER` on loopback until cancelled."""
    sales = Sales(database)

    async def put(request: web.Request) -> web.Response:
        seats = sorted({int(seat) for seat in request.match_info["seats"].split(",")})
        customer = request.match_info["customer"]
        try:
            owners = await book(broker, sales, seats, customer)
        except (TicketError, StaleTokenError) as error:
            if isinstance(error, LockTimeout) and not error.unavailable:
                return web.json_response({"error": "one of these seats is being booked"}, status=423)
            status = 429 if isinstance(error, ServerBusy) and not error.unavailable else 503
            return web.json_response({"error": str(error)}, status=status, headers={"Retry-After": "1"})
        return web.json_response(
            {"owners": owners}, status=200 if owners == dict.fromkeys(seats, customer) else 409
        )

    app = web.Application()
    app.router.add_put("/seats/{seats:[0-9]{1,9}(?:,[0-9]{1,9}){0,15}}/{customer}", put)
    runner = web.AppRunner(app)
    async with TicketBroker.from_config() as broker:
        await runner.setup()
        try:
            await web.TCPSite(runner, "127.0.0.1", port).start()
            print(f"Listening on http://127.0.0.1:{runner.addresses[0][1]}", flush=True)
            await asyncio.Event().wait()
        finally:
            await runner.cleanup()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--database", default="seats.db", help="the SQLite file")
    parser.add_argument("--port", type=int, default=8080, help="0 picks a free port")
    arguments = parser.parse_args()
    with suppress(KeyboardInterrupt):
        asyncio.run(serve(arguments.database, arguments.port))
