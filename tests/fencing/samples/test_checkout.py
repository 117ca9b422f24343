"""The seat-booking example sells a seat once, and takes money only from its owner."""

import asyncio
import time

import pytest

from tests.fencing.samples.check import DECLINED, FAILED, WROTE, check
from tests.fencing.samples.published import sample
from tests.support.providers import Stripe
from ticketing import LeaseLost

pytestmark = pytest.mark.process

SOURCE = sample("examples/seat_booking.py")
OWNERS = "SELECT customer FROM sales"


def start(holder, store, **modules):
    shop = holder.execute(SOURCE, store.module(holder) | modules)
    return shop, holder.broker(), shop["Sales"](store.path)


@pytest.mark.parametrize("step", ["book", "hold"])
def test_two_buyers(search, sqlite, step):
    def run(holder):
        shop, broker, sales = start(holder, sqlite)
        holder.begin()
        try:
            if step == "book":
                got = asyncio.run(shop["book"](broker, sales, [17], holder.name)) == {17: holder.name}
            else:
                got = asyncio.run(shop["hold"](broker, sales, holder.name, [17], holder.name))
        except LeaseLost:
            return FAILED
        except shop["TicketError"] as error:
            return {423: DECLINED}[error.http_status]
        return WROTE if got else DECLINED

    stored = OWNERS if step == "book" else "SELECT order_id FROM holds"
    search(sqlite, run, lambda *answers: check(*answers, sqlite.column(stored), places=1))


@pytest.mark.parametrize("rival", ["pay", "cancel", "buy after the hold"])
def test_a_payment(search, sqlite, rival):
    """Anna pays for her order. The second holder repeats that, cancels it, or buys the seat an hour later."""
    provider = Stripe()

    async def run(holder):
        async def call_provider(action, order_id, payment):
            holder.before(action)
            return provider.call(action, order_id, payment)

        action = "pay" if holder.name == "anna" else rival
        late = action == "buy after the hold"
        shop, broker, sales = start(holder, sqlite, time={"time": lambda: time.time() + 3600 * late})
        shop["call_provider"] = call_provider
        if holder.name == "anna":
            await shop["hold"](broker, sales, "anna", [17], "anna")
            await broker.settled(60)
        holder.begin()
        order = await shop["hold"](broker, sales, "ben", [17], "ben") if late else sales.order("anna")
        finish = shop["pay" if late else action]
        try:
            return order and await finish(broker, sales, order)
        except LeaseLost:  # The buyer gets 503, and repeats the request.
            return await finish(broker, sales, sales.order(order.id))

    def judge(*orders):
        owners = sqlite.column(OWNERS)
        assert len(owners) == 1 or (rival, owners) == ("cancel", [])
        for order in filter(None, orders):
            assert sqlite.column(f"SELECT state FROM orders WHERE id = '{order.id}'") == [order.state]
            assert (order.state == "paid") == (order.customer in owners)
            assert provider.money(order.id) in ([["captured"]] if order.state == "paid" else [["voided"], []])
        provider.reset()

    search(sqlite, lambda holder: asyncio.run(run(holder)), judge)
