"""The example's checkout: a seat has one owner, and only that owner pays, however late or often the requests come."""

import asyncio
import signal
import sqlite3
import time
from contextlib import closing
from types import SimpleNamespace

import aiohttp
import pytest

from examples import seat_booking
from examples.seat_booking import HOLD_S, Sales, cancel, hold, pay
from tests.project.examples.booking import recorded_sales, service
from tests.support.providers import Stripe
from tests.support.waiting import eventually
from ticketing.fencing import StaleTokenError, advance_mark
from ticketing.operate.config.edit import set_values
from ticketing.operate.local.cluster import DevCluster
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as node:
        yield node


@pytest.fixture
async def broker(node):
    async with asyncio.timeout(60), node.broker() as broker:
        yield broker


@pytest.fixture
def database(tmp_path):
    return tmp_path / "seats.db"


@pytest.fixture
def sales(database):
    return Sales(database)


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=time.time())
    monkeypatch.setattr(seat_booking, "time", SimpleNamespace(time=lambda: clock.now))
    return clock


class Provider:
    """Records the calls to the payment provider. A test can run a step during the next call of an action."""

    def __init__(self):
        self.calls, self.during, self._stripe = [], {}, Stripe()

    async def __call__(self, action, order_id, payment):
        if step := self.during.pop(action, None):
            await step()
        self.calls.append((action, order_id))
        return self._stripe.call(action, order_id, payment)


@pytest.fixture
def provider(monkeypatch):
    monkeypatch.setattr(seat_booking, "call_provider", provider := Provider())
    return provider


async def request(url, method, path):
    async with aiohttp.ClientSession() as http, http.request(method, f"{url}/{path}") as response:
        return response.status, await response.json()


@pytest.mark.parametrize("meanwhile", ["nothing", "held", "held on a faster clock", "sold"])
async def test_a_late_payment_is_voided(broker, sales, database, clock, provider, meanwhile):
    async def dawdle():
        clock.now += HOLD_S
        if meanwhile == "sold":
            assert await seat_booking.book(broker, sales, [2], "ben") == {2: "ben"}
        elif meanwhile != "nothing":
            assert (await hold(broker, sales, "b", [2, 3], "ben")).state == "held"
        if meanwhile == "held on a faster clock":
            clock.now -= 60

    provider.during["authorize"] = dawdle
    order = await pay(broker, sales, await hold(broker, sales, "a", [1, 2], "anna"))
    assert (order.state, provider.calls) == ("expired", [("authorize", "a"), ("void", "a")])
    assert recorded_sales(database) == ([(2, "ben")] if meanwhile == "sold" else [])
    assert await hold(broker, sales, "c", [1], "carl")


async def test_a_payment_that_loses_against_its_cancellation_is_voided(broker, sales, database, provider):
    order = await hold(broker, sales, "a", [1], "anna")
    provider.during["authorize"] = lambda: cancel(broker, sales, order)
    assert (await pay(broker, sales, order)).state == "cancelled"
    assert (provider.calls[-1], recorded_sales(database)) == (("void", "a"), [])


async def test_a_repeated_hold_is_not_prolonged_or_revived(broker, sales, clock, provider):
    order = await hold(broker, sales, "a", [1], "anna")
    clock.now += HOLD_S - 1
    assert await hold(broker, sales, "a", [1], "anna") == order
    clock.now += 1
    assert await hold(broker, sales, "a", [1], "anna") == order._replace(state="expired")


async def test_simultaneous_payments_of_one_order_make_one_sale(broker, sales, database, provider):
    order = await hold(broker, sales, "a", [1, 2], "anna")
    results = await asyncio.gather(*(pay(broker, sales, order) for _ in range(3)))
    assert {each.state for each in results} == {"paid"}
    assert recorded_sales(database) == [(1, "anna"), (2, "anna")]
    assert {action for action, _ in provider.calls} == {"authorize", "capture"}


async def test_a_crowd_that_wants_a_held_seat_does_not_block_its_order(broker, sales):
    order = await hold(broker, sales, "a", [1], "anna")
    crowd = [seat_booking.book(broker, sales, [1], f"buyer-{number}") for number in range(10)]
    *_, result = await asyncio.gather(*crowd, cancel(broker, sales, order), return_exceptions=True)
    assert result == order._replace(state="cancelled")


async def test_a_repeated_payment_completes_an_interrupted_capture(broker, sales, database, provider):
    async def crash():
        raise ConnectionError

    provider.during["capture"] = crash
    with pytest.raises(ConnectionError):
        await pay(broker, sales, await hold(broker, sales, "a", [1], "anna"))
    assert (await pay(broker, sales, sales.order("a"))).state == "paid"
    assert (provider.calls, recorded_sales(database)) == (
        [("authorize", "a"), ("capture", "a")],
        [(1, "anna")],
    )


async def test_a_repeated_payment_completes_an_interrupted_void(broker, sales, provider):
    async def crash():
        raise ConnectionError

    order = await hold(broker, sales, "a", [1], "anna")
    provider.during = {"authorize": lambda: cancel(broker, sales, order), "void": crash}
    with pytest.raises(ConnectionError):
        await pay(broker, sales, order)
    assert (await pay(broker, sales, sales.order("a"))).state == "cancelled"
    assert provider.calls == [("authorize", "a"), ("void", "a")]


async def test_a_holder_with_a_stale_token_cannot_write_a_hold(broker, sales, database):
    with closing(sqlite3.connect(database)) as db, db:
        advance_mark(db, "seat/1", 2**53 - 1)
    with pytest.raises(StaleTokenError):
        await hold(broker, sales, "a", [1], "anna")
    assert sales.order("a") is None


async def test_each_request_gets_the_same_status_when_it_is_repeated(node, database, monkeypatch):
    steps = [
        ("PUT", "orders/a/seats/1,2/anna", 200),
        ("PUT", "orders/a/seats/5/anna", 422),
        ("PUT", "orders/b/seats/2,3/ben", 409),
        ("PUT", "orders/a/seats/02,1,01/anna", 200),
        ("PUT", "seats/2/anna", 409),
        ("PUT", "orders/b/payment", 404),
        ("DELETE", "orders/a", 200),
        ("PUT", "orders/a/payment", 410),
        ("PUT", "orders/a/seats/1,2/anna", 410),
        ("PUT", "orders/b/seats/2,3/ben", 200),
        ("PUT", "orders/b/payment", 200),
        ("DELETE", "orders/b", 409),
        ("PUT", "orders/c/seats/3/carl", 409),
    ]
    monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
    with service(database) as url:
        for method, path, status in steps:
            first = await request(url, method, path)
            assert (first[0], await request(url, method, path)) == (status, first), path
    assert recorded_sales(database) == [(2, "ben"), (3, "ben")]


def newest_mark(database):
    with closing(sqlite3.connect(database)) as db:
        return db.execute("SELECT max(token) FROM ticketing_marks").fetchone()[0]


@pytest.mark.slow
async def test_a_hold_survives_a_power_cut(database, monkeypatch):
    """Every node and the service are killed between the hold and its payment."""

    async def rival():
        return (await request(url, "PUT", "orders/b/seats/2,3/ben"))[0]

    monkeypatch.setenv(
        "TICKETING_HOST_ID", "box-office-host"
    )  # Recovery must identify the host, also in a container.
    with DevCluster(3) as cluster:
        domain = cluster.wait_for(cluster.view, "a leader")["domain"]
        monkeypatch.setenv("TICKETING_CONFIG", str(cluster.config))
        with service(database) as url:
            assert (await request(url, "PUT", "orders/a/seats/1,2/anna"))[0] == 200
            for node in cluster.nodes:
                node.send(signal.SIGKILL)
            for node in cluster.nodes:
                node.exit_code()
        mark = newest_mark(database)
        with service(database) as url:
            assert (await request(url, "PUT", "orders/a/payment"))[0] == 503
            assert (await rival(), recorded_sales(database)) == (503, [])
            for node in cluster.nodes:
                set_values(node.file, {"cluster.auto_recover": True})  # as `ticketing init` writes it
                node.start()
            await eventually(rival, 409)
            assert (await request(url, "PUT", "orders/a/payment"))[0] == 200
        assert cluster.wait_for(cluster.view, "every node")["domain"] != domain
    assert newest_mark(database) > mark
    assert recorded_sales(database) == [(1, "anna"), (2, "anna")]
