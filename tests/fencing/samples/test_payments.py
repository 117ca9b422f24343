"""The manual's checkout sells a seat once, and takes money only from its owner."""

import re
from types import SimpleNamespace

import psycopg
import pytest
from psycopg_pool import ConnectionPool

from tests.fencing.samples.published import sample
from tests.support import sampling
from tests.support.postgres import DATABASE, USER
from tests.support.providers import Adyen, ProviderError, Stripe
from ticketing import TicketError

pytestmark = pytest.mark.process

PAGE = "docs/guides/payments.md"
SOURCE = sample(PAGE, "def sweep(")


@pytest.fixture
def store(postgresql):
    """Each order is due for the sweep at once."""
    postgresql.column(sample(PAGE, "CREATE TABLE").replace("10 minutes", "0 minutes"))
    return postgresql


@pytest.mark.parametrize("rival", sampling.sample(["sweep", "anna", "ben"], ["sweep"]))
def test_only_the_seats_owner_pays(search, store, rival):
    """Anna buys. The second holder sweeps her order, repeats her request, or wants her seat."""
    provider = Stripe()

    def run(holder):
        def call_provider(action, *ids):
            holder.before(action)
            return provider.call(action, *ids)

        names = {"broker": holder.broker(), "pool": store.pool(holder), "call_provider": call_provider}
        shop = holder.execute(SOURCE.partition("\nprint(")[0], **names)
        order = "anna" if holder.name == "anna" else rival
        holder.begin()
        if order == "sweep":
            return shop["sweep"]()
        try:
            return order, shop["buy"](17, order)
        except TicketError, psycopg.Error:  # The buyer gets 503, and repeats the request.
            answer = order, shop["buy"](17, order)
            if provider.money(order) == ["reserved"]:  # The failed block had the payment's id.
                shop["finish"](17, order, "paid", provider.webhooks[0].payment)
            return answer

    def judge(*answers):
        ((order, state, closed),) = store.column("DELETE FROM checkouts RETURNING (id, state, closed)")
        assert state == "paid" or (rival, state) == ("sweep", "expired")
        endings = [(["captured"], "t")] if state == "paid" else [(["voided"], "t"), ([], "f")]
        assert (provider.money(order), closed) in endings
        assert {each.order for each in provider.payments.values()} <= {order}
        for asked, answer in filter(None, answers):
            assert answer == (state if asked == order else "taken")
        provider.reset()

    search(store, run, judge)


@pytest.fixture(params=[Stripe, Adyen])
def provider(request):
    return request.param()


@pytest.fixture
def shop(node, postgres, store, provider, capsys):
    """The page's functions, after its own sale of seat 17."""
    url = f"host={postgres.folder} dbname={DATABASE} user={USER}"
    with node.broker() as broker, ConnectionPool(url, min_size=1, open=True) as pool:
        exec(SOURCE, names := {"broker": broker, "pool": pool, "call_provider": provider.call})
        assert capsys.readouterr().out.split() == re.findall(r"\)  # (\w+)", SOURCE)
        yield SimpleNamespace(**names)


def deliver_webhooks(shop, store, provider):
    while provider.webhooks:
        action, order, payment = provider.webhooks.pop(0)
        (seat,) = store.column(f"SELECT seat FROM checkouts WHERE id = '{order}'")
        if action == "authorize":
            shop.finish(seat, order, "paid", payment)
        else:
            shop.close(seat, order)


def test_each_answer_of_buy(shop, store, provider):
    assert shop.buy("017", 8812) == "paid"
    assert store.column("SELECT key FROM ticketing_marks") == ["seat/17"]
    with pytest.raises(psycopg.errors.UniqueViolation):
        shop.buy(18, "8812")
    two_uuids = "x" * 73
    assert [shop.buy(2, order) for order in ("refused", two_uuids, "refused")] == [
        "declined",
        "paid",
        "declined",
    ]
    closed = "SELECT closed FROM checkouts WHERE state = 'paid'"
    assert store.column(closed) == [isinstance(provider, Stripe)] * 2
    deliver_webhooks(shop, store, provider)
    assert store.column(closed) == [True, True]
    assert provider.money("8812") == provider.money(two_uuids) == ["captured"]


@pytest.mark.parametrize("acts", [False, True])
def test_the_sweep_completes_a_capture_after_a_500(shop, store, provider, caplog, acts):
    provider.failing["capture"] = False
    with pytest.raises(ProviderError):
        shop.buy(1, "anna")
    shop.sweep()
    assert "order anna is not closed" in caplog.text
    provider.failing = {"capture": True} if acts else {}
    shop.sweep()
    assert provider.money("anna") == ["captured"]
    provider.failing.clear()
    deliver_webhooks(shop, store, provider)
    assert store.column("SELECT closed FROM checkouts") == [True, True]


def test_a_webhook_completes_an_order_whose_payment_id_was_lost(shop, store, provider):
    provider.failing["authorize"] = True
    with pytest.raises(ProviderError):
        shop.buy(1, "anna")
    deliver_webhooks(shop, store, provider)
    assert (shop.buy(1, "anna"), provider.money("anna")) == ("paid", ["captured"])


def test_the_sweep_repeats_the_void_of_a_late_payment(shop, store, provider):
    provider.failing = {"authorize": True, "void": False}
    for _ in range(2):
        with pytest.raises(ProviderError):
            shop.buy(1, "anna")
    shop.sweep()
    with pytest.raises(ProviderError):
        deliver_webhooks(shop, store, provider)
    provider.failing.clear()
    shop.sweep()
    assert provider.money("anna") == ["voided"]
    assert [shop.buy(1, order) for order in ("anna", "ben")] == ["expired", "paid"]
