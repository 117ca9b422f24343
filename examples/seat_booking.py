"""A seat-booking service that never sells a seat twice, however many copies of it run. See README.md."""

from __future__ import annotations

import argparse
import asyncio
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

from aiohttp import web

from ticketing import Ticket, TicketBroker, TicketError
from ticketing.fencing import StaleTokenError, advance_mark, create_marks


class Sales:
    """The database. It has no unique constraint, so only the lock and fencing prevent a double sale."""

    def __init__(self, path: str) -> None:
        self._path = path
        with self._transaction() as db:
            create_marks(db)
            db.execute("CREATE TABLE IF NOT EXISTS sales (seat INTEGER, customer TEXT)")

    def owner(self, ticket: Ticket, seat: int) -> str | None:
        """Return the seat's owner, if it is sold."""
        with self._transaction() as db:
            # Fence the read too. Otherwise an earlier holder could still sell the seat after this check.
            advance_mark(db, ticket.key, ticket.token)
            row = db.execute("SELECT customer FROM sales WHERE seat = ?", (seat,)).fetchone()
        return row[0] if row else None

    def sell(self, ticket: Ticket, seat: int, customer: str) -> None:
        """Record a sale, or raise `StaleTokenError` if a later holder has checked the seat."""
        with self._transaction() as db:
            advance_mark(db, ticket.key, ticket.token)
            db.execute("INSERT INTO sales VALUES (?, ?)", (seat, customer))

    @contextmanager
    def _transaction(self) -> Iterator[sqlite3.Connection]:
        with closing(sqlite3.connect(self._path, timeout=30)) as db, db:
            yield db


async def authorize_payment() -> None:
    """Stand in for slow external work that must not run inside a database transaction."""
    await asyncio.sleep(0.05)


async def book(broker: TicketBroker, sales: Sales, seat: int, customer: str) -> str:
    """Sell the seat if it is free, and return its owner. Repeating a call is safe."""
    async with broker.lock(f"seat/{seat}", wait=20, lease=10) as ticket:
        if owner := await asyncio.to_thread(sales.owner, ticket, seat):
            return owner
        await authorize_payment()
        await asyncio.to_thread(sales.sell, ticket, seat, customer)
        return customer


async def serve(database: str, port: int) -> None:
    """Serve `PUT /seats/SEAT/CUSTOMER` on loopback until cancelled."""
    sales = Sales(database)

    async def put(request: web.Request) -> web.Response:
        seat, customer = int(request.match_info["seat"]), request.match_info["customer"]
        try:
            owner = await book(broker, sales, seat, customer)
        except (TicketError, StaleTokenError) as error:
            # The sale may have committed before the error. A repeated request finds out.
            return web.json_response({"error": str(error)}, status=503, headers={"Retry-After": "1"})
        return web.json_response({"seat": seat, "owner": owner}, status=200 if owner == customer else 409)

    app = web.Application()
    app.router.add_put("/seats/{seat:[0-9]{1,9}}/{customer}", put)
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
