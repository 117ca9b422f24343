"""The manual's checkout sells a seat once, and takes money only from its owner."""

import re

import psycopg
import pytest
from psycopg_pool import ConnectionPool

from tests.fencing.samples.published import sample
from tests.support import sampling
from tests.support.postgres import DATABASE, USER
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
    calls = []

    def run(holder):
        def call_provider(action, order):
            holder.before(action)
            calls.append((action, order))
            return True

        names = {"broker": holder.broker(), "pool": store.pool(holder), "call_provider": call_provider}
        shop = holder.execute(SOURCE.partition("\nprint(")[0], **names)
        order = "anna" if holder.name == "anna" else rival
        holder.begin()
        if order == "sweep":
            return shop["sweep"]()
        try:
            return order, shop["buy"](17, order)
        except (TicketError, psycopg.Error):  # The buyer gets 503, and repeats the request.
            return order, shop["buy"](17, order)

    def judge(*answers):
        ((order, state, closed),) = store.column("DELETE FROM checkouts RETURNING (id, state, closed)")
        assert closed == "t"
        assert state == "paid" or (rival, state) == ("sweep", "expired")
        assert state == "paid" or calls[-1] == ("void", order)
        assert set(calls) - {("authorize", order)} == {("capture" if state == "paid" else "void", order)}
        for asked, answer in filter(None, answers):
            assert answer == (state if asked == order else "taken")
        calls.clear()

    search(store, run, judge)


def test_each_way_that_a_payment_ends(node, postgres, store, capsys, caplog):
    calls, outages = [], {("authorize", "abandoned"), ("capture", "interrupted")}

    def call_provider(action, order):
        if (action, order) in outages:
            raise TimeoutError
        calls.append(f"{action} {order}")
        return order != "refused"

    url = f"host={postgres.folder} dbname={DATABASE} user={USER}"
    with node.broker() as broker, ConnectionPool(url, timeout=5, open=True) as pool:
        exec(SOURCE, shop := {"broker": broker, "pool": pool, "call_provider": call_provider})
        assert capsys.readouterr().out.split() == re.findall(r"\)  # (\w+)", SOURCE)
        assert shop["buy"]("017", 8812) == "paid"
        assert store.column("SELECT key FROM ticketing_marks") == ["seat/17"]
        with pytest.raises(psycopg.errors.UniqueViolation):
            shop["buy"](18, "8812")
        assert shop["buy"](2, "refused") == "declined"
        for seat, order in (1, "interrupted"), (2, "abandoned"):
            with pytest.raises(TimeoutError):
                shop["buy"](seat, order)
        shop["sweep"]()
        assert "order interrupted is not closed" in caplog.text
        outages.clear()
        shop["sweep"]()
        assert [shop["buy"](2, order) for order in ("abandoned", "next")] == ["expired", "paid"]
        outages.add(("void", "abandoned"))
        with pytest.raises(TimeoutError):  # A frozen worker wakes with a late authorization.
            shop["finish"](2, "abandoned", "paid")
        outages.clear()
        shop["sweep"]()
    endings = [call for call in calls if not call.startswith("authorize")]
    assert endings == [
        "capture 8812",
        "void refused",
        "void abandoned",
        "capture interrupted",
        "void abandoned",
        "capture next",
        "void abandoned",
    ]
