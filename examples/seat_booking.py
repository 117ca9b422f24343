"""A seat-booking service that never sells a seat twice, however many copies of it run. See README.md."""

import argparse
import asyncio
import json
import sqlite3
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import NamedTuple

from aiohttp import web

from ticketing import Lock, TicketBroker, TicketError
from ticketing.fencing import create_marks, fenced_transaction

HOLD_S = 600
"""How long a customer has to pay. A hold is a row and not a lock, so it outlasts this process and the cluster."""
LEASE_S = 5
"""How long a lost copy of the service blocks its seats. The broker extends the lease while a sale runs."""


class Order(NamedTuple):
    """A checkout. Its state changes once, from `held` to `paid`, `cancelled` or `expired`."""

    id: str
    customer: str
    seats: list[int]
    state: str
    expires_at: float
    payment: str | None
    """The provider's id, once it has authorized the payment."""


class Sales:
    """The database. No constraint covers a seat, so only the lock and fencing prevent a double sale."""

    def __init__(self, path: str, hold_s: float = HOLD_S) -> None:
        self._path, self._hold_s = path, hold_s
        with self._connect() as db, db:
            create_marks(db)
            db.execute("CREATE TABLE IF NOT EXISTS sales (seat INTEGER, customer TEXT)")
            db.execute("CREATE TABLE IF NOT EXISTS holds (seat INTEGER, order_id TEXT)")
            db.execute("CREATE TABLE IF NOT EXISTS payments (order_id TEXT PRIMARY KEY, payment TEXT)")
            db.execute(
                "CREATE TABLE IF NOT EXISTS orders"
                " (id TEXT PRIMARY KEY, customer TEXT, seats TEXT, state TEXT, expires_at REAL)"
            )

    def sell(self, lock: Lock, seats: list[int], customer: str) -> dict[int, str | None]:
        """Sell all the seats unless one is taken. Return their owners, with None for a seat that is on hold."""
        with self._fenced(lock) as db:
            if owners := _taken(db, seats):
                return owners
            _record_sale(db, seats, customer)
            return dict.fromkeys(seats, customer)

    def order(self, order_id: str) -> Order | None:
        """Read an order without a lock. Only its state and its payment can change afterwards."""
        with self._connect() as db:
            return _read_order(db, order_id)

    def hold(self, lock: Lock, order_id: str, seats: list[int], customer: str) -> Order | None:
        """Return the order with this id. If there is none, create it, or return None if a seat is taken."""
        with self._fenced(lock) as db:
            if not _taken(db, seats) and _read_order(db, order_id) is None:
                row = (order_id, customer, json.dumps(seats), time.time() + self._hold_s)
                db.execute("INSERT INTO orders VALUES (?, ?, ?, 'held', ?)", row)
                db.executemany("INSERT INTO holds VALUES (?, ?)", [(seat, order_id) for seat in seats])
            return _read_order(db, order_id)

    def record_payment(self, order_id: str, payment: str) -> None:
        """Store the provider's id at once, so that a failed lock cannot lose it. Every copy writes the same value."""
        with self._connect() as db, db:
            db.execute("INSERT OR IGNORE INTO payments VALUES (?, ?)", (order_id, payment))

    def finish(self, lock: Lock, order: Order, state: str) -> Order:
        """End a hold as `paid` or `cancelled`, unless it has expired or ended. Return the order as it is then."""
        with self._fenced(lock) as db:
            state = "expired" if time.time() >= order.expires_at else state
            if _end_hold(db, order.id, state) and state == "paid":
                _record_sale(db, order.seats, order.customer)
            return _read_order(db, order.id) or order

    def _connect(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(self._path, timeout=30))

    @contextmanager
    def _fenced(self, lock: Lock) -> Iterator[sqlite3.Connection]:
        with fenced_transaction(lock, connect=self._connect) as (db, _):
            yield db


def _read_order(db: sqlite3.Connection, order_id: str) -> Order | None:
    row = db.execute(
        "SELECT customer, seats, state, expires_at, payment"
        " FROM orders LEFT JOIN payments ON id = order_id WHERE id = ?",
        (order_id,),
    ).fetchone()
    return None if row is None else Order(order_id, row[0], json.loads(row[1]), *row[2:])


def _taken(db: sqlite3.Connection, seats: list[int]) -> dict[int, str | None]:
    taken: dict[int, str | None] = {}
    for seat in seats:
        query = "SELECT id, expires_at FROM holds JOIN orders ON id = order_id WHERE seat = ?"
        for order_id, expires_at in db.execute(query, (seat,)).fetchall():
            if time.time() < expires_at:
                taken[seat] = None
            else:  # Store the expiry, so that a copy with a slower clock cannot accept the payment later.
                _end_hold(db, order_id, "expired")
        taken.update(db.execute("SELECT seat, customer FROM sales WHERE seat = ?", (seat,)))
    return taken


def _end_hold(db: sqlite3.Connection, order_id: str, state: str) -> bool:
    db.execute("DELETE FROM holds WHERE order_id = ?", (order_id,))
    return (
        db.execute("UPDATE orders SET state = ? WHERE id = ? AND state = 'held'", (state, order_id)).rowcount
        > 0
    )


def _record_sale(db: sqlite3.Connection, seats: list[int], customer: str) -> None:
    db.executemany("INSERT INTO sales VALUES (?, ?)", [(seat, customer) for seat in seats])


async def call_provider(action: str, order_id: str, payment: str | None) -> str:  # noqa: ARG001
    """Stand in for a provider's `authorize`, which returns the payment's id, and its `capture` and `void` of that id.

    A real `authorize` must ask for manual capture, or it charges a customer whose hold has expired. Each action must
    be safe to repeat. docs/guides/sell/payment-provider.md has the rules for Stripe and Adyen.
    """
    await asyncio.sleep(0.05)
    return payment or f"payment-{order_id}"


def lock_seats(broker: TicketBroker, seats: list[int], wait: float, max_waiting: int | None = 5) -> Lock:
    """Return the lock on all the seats. However many buyers arrive, few of them ask the cluster at once."""
    keys = [f"seat/{seat}" for seat in seats]
    return broker.lock_all(keys, wait=wait, lease=LEASE_S, max_waiting=max_waiting)


async def book(broker: TicketBroker, sales: Sales, seats: list[int], customer: str) -> dict[int, str | None]:
    """Sell all the seats unless one is taken, and return their owners. Repeating a call is safe."""
    # Seats want wait=0. A waiting set reserves its free seats too, and so does each set that waits behind it, so one
    # slow sale could block a whole row.
    return await asyncio.to_thread(sales.sell, lock_seats(broker, seats, wait=0), seats, customer)


async def hold(
    broker: TicketBroker, sales: Sales, order_id: str, seats: list[int], customer: str
) -> Order | None:
    """Hold all the seats, or return None if one is taken. A repeated call does not prolong the hold."""
    if order := await asyncio.to_thread(sales.order, order_id):
        overdue = order.state == "held" and time.time() >= order.expires_at
        return await cancel(broker, sales, order) if overdue else order
    return await asyncio.to_thread(sales.hold, lock_seats(broker, seats, wait=0), order_id, seats, customer)


async def pay(broker: TicketBroker, sales: Sales, order: Order) -> Order:
    """Sell the seats if their hold still stands, and charge the customer only then. Repeating a call is safe."""
    if order.state == "held":
        # No lock is held, so this may take minutes.
        payment = await call_provider("authorize", order.id, None)
        await asyncio.to_thread(sales.record_payment, order.id, payment)
    return await _finish(broker, sales, order, "paid")


async def cancel(broker: TicketBroker, sales: Sales, order: Order) -> Order:
    """Free the seats, unless they are paid for. Repeating a call is safe."""
    return await _finish(broker, sales, order, "cancelled")


async def _finish(broker: TicketBroker, sales: Sales, order: Order, state: str) -> Order:
    if order.state == "held":
        # This may wait, because it reserves only seats that nobody else can have.
        # It has no limit, or the buyers who still try for these seats would get their holder refused.
        lock = lock_seats(broker, order.seats, wait=2, max_waiting=None)
        order = await asyncio.to_thread(sales.finish, lock, order, state)
    # The stored state is final, so a repeated request completes whatever a crash has interrupted here.
    if order.payment:
        await call_provider("capture" if order.state == "paid" else "void", order.id, order.payment)
    return order


class Routes:
    """The HTTP handlers."""

    def __init__(self, broker: TicketBroker, sales: Sales) -> None:
        self._broker, self._sales = broker, sales

    async def book(self, request: web.Request) -> web.Response:
        """Book seats in one step, without a payment."""
        seats, customer = _seats_of(request), request.match_info["customer"]
        owners = await book(self._broker, self._sales, seats, customer)
        return web.json_response(
            {"owners": owners}, status=200 if owners == dict.fromkeys(seats, customer) else 409
        )

    async def hold(self, request: web.Request) -> web.Response:
        """Begin a checkout under an order id that the caller has chosen."""
        seats, customer = _seats_of(request), request.match_info["customer"]
        order = await hold(self._broker, self._sales, request.match_info["order"], seats, customer)
        if order is None:
            return _error(409, "one of these seats is sold or on hold; choose others")
        if (order.seats, order.customer) != (seats, customer):
            return _error(422, "another order has this id; choose a new id")
        return _describe(order, 200 if order.state in ("held", "paid") else 410)

    async def finish(self, request: web.Request) -> web.Response:
        """Pay for an order, or cancel it."""
        order = await asyncio.to_thread(self._sales.order, request.match_info["order"])
        if order is None:
            return _error(404, "no order has this id; hold the seats first")
        if request.method == "DELETE":
            order = await cancel(self._broker, self._sales, order)
            return _describe(order, 409 if order.state == "paid" else 200)
        order = await pay(self._broker, self._sales, order)
        return _describe(order, 200 if order.state == "paid" else 410)


def _seats_of(request: web.Request) -> list[int]:
    return sorted({int(seat) for seat in request.match_info["seats"].split(",")})


def _describe(order: Order, status: int) -> web.Response:
    body = {
        "order": order.id,
        "seats": order.seats,
        "state": order.state,
        "expires_at": int(order.expires_at),
    }
    return web.json_response(body, status=status)


def _error(status: int, text: str) -> web.Response:
    return web.json_response(
        {"error": text}, status=status, headers={"Retry-After": "1"} if status in (429, 503) else {}
    )


@web.middleware
async def answer_lock_errors(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Answer a request whose lock or database failed."""
    try:
        return await handler(request)
    except TicketError as error:
        status = error.http_status
        return _error(status, "one of these seats is being booked" if status == 423 else str(error))
    except sqlite3.OperationalError as error:
        return _error(503, f"the database failed: {error}; repeat the request")


async def serve(sales: Sales, port: int) -> None:
    """Serve on loopback until cancelled."""
    seats = "seats/{seats:[0-9]{1,9}(?:,[0-9]{1,9}){0,15}}/{customer}"
    async with TicketBroker.from_config() as broker:
        app, routes = web.Application(middlewares=[answer_lock_errors]), Routes(broker, sales)
        app.router.add_put(f"/{seats}", routes.book)
        app.router.add_put(f"/orders/{{order}}/{seats}", routes.hold)
        app.router.add_put("/orders/{order}/payment", routes.finish)
        app.router.add_delete("/orders/{order}", routes.finish)
        runner = web.AppRunner(app)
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
    parser.add_argument("--hold-seconds", type=float, default=HOLD_S, help="how long a customer has to pay")
    arguments = parser.parse_args()
    with suppress(KeyboardInterrupt):
        asyncio.run(serve(Sales(arguments.database, arguments.hold_seconds), arguments.port))
