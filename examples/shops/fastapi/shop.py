"""A shop that sells each seat once. See ../README.md."""

import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from database import primary, sessions
from fastapi import Depends, FastAPI, Header, HTTPException, Request
from fastapi.responses import JSONResponse
from models import Customer, Item, ItemOrder, Order, Seat
from sqlalchemy import select, text
from sqlalchemy.exc import SQLAlchemyError
from sqlalchemy.ext.asyncio import AsyncSession

from ticketing import TicketBroker, TicketError
from ticketing.fencing import fenced_transaction_async

app = FastAPI()
broker = TicketBroker.from_config()
logger = logging.getLogger(__name__)


async def request_session() -> AsyncIterator[AsyncSession]:
    """Give the login and the handler one session."""
    async with sessions() as db:
        yield db


Database = Annotated[AsyncSession, Depends(request_session)]


async def login(db: Database, authorization: Annotated[str, Header()] = "") -> Customer:
    """Return the customer whose token the request carries."""
    token = authorization.removeprefix("Bearer ")
    if (customer := await db.scalar(select(Customer).filter_by(token=token))) is None:
        raise HTTPException(401, "unknown token; log in again")
    await db.commit()  # Returns the connection to the pool.
    return customer


Buyer = Annotated[Customer, Depends(login)]


@app.exception_handler(TicketError)
async def not_sold(_request: Request, error: TicketError) -> JSONResponse:
    """Answer a failed lock. The block has stored nothing."""
    return JSONResponse({"detail": "nothing was sold; try again"}, error.http_status)


@app.exception_handler(SQLAlchemyError)
async def database_failed(request: Request, error: SQLAlchemyError) -> JSONResponse:
    """Answer an empty pool or a failed statement, as after the idle limit. A cut commit may have been stored."""
    logger.error("%s failed in the database", request.url.path, exc_info=error)
    return JSONResponse({"detail": "the database failed; check your orders, then try again"}, 503)


@app.get("/me")
async def me(customer: Buyer) -> dict[str, int]:
    """Show the customer. This page shares the pool with the sales."""
    return {"id": customer.id}


async def free_seat(db: AsyncSession, seat_id: int) -> Seat:
    """Return a seat that is for sale."""
    if (seat := await db.get(Seat, seat_id)) is None:
        raise HTTPException(404, "there is no such seat")
    if seat.owner_id is not None:
        raise HTTPException(409, "the seat is sold; choose another")
    return seat


@app.post("/seats/{seat_id}/buy", status_code=201)
async def buy(seat_id: int, customer: Buyer, db: Database) -> dict[str, int]:
    """Sell a seat."""
    seat = await free_seat(db, seat_id)  # Buyers of a sold seat need not queue.
    await db.commit()  # A waiting buyer must hold no connection.
    lock = broker.lock(f"seat/{seat.id}", wait=30, lease=5)
    async with fenced_transaction_async(lock, connect=primary) as (sale, _):
        seat = await free_seat(sale, seat_id)
        seat.owner_id = customer.id
        sale.add(Order(seat_id=seat_id, customer_id=customer.id))
    return {"seat": seat_id}


@asynccontextmanager
async def permit(key: str) -> AsyncIterator[None]:
    """Admit three buyers at a time, or every buyer during an outage of the cluster."""
    ticket = None
    try:
        ticket = await broker.semaphore(key, 3, wait=2, lease=5, max_waiting=50).acquire()
    except TicketError as error:
        if not error.unavailable:
            raise
    try:
        yield
    finally:
        if ticket is not None:
            ticket.close()


@app.post("/items/{item_id}/buy", status_code=201)
async def buy_item(item_id: int, customer: Buyer) -> dict[str, int]:
    """Sell one of many equal tickets. The row lock protects the stock, and the permit protects the pool."""
    async with permit(f"item:{item_id}"), primary.begin() as db:
        await db.execute(text("SET LOCAL idle_in_transaction_session_timeout = '5s'"))
        if (item := await db.get(Item, item_id, with_for_update=True)) is None:
            raise HTTPException(404, "there is no such item")
        if item.stock == 0:
            raise HTTPException(409, "the item is sold out; choose another")
        item.stock -= 1
        db.add(ItemOrder(item_id=item_id, customer_id=customer.id))
    return {"item": item_id, "stock": item.stock}
