from contextlib import closing
from functools import partial

import pytest

from tests.fencing.samples.holder import idle_limit_of
from tests.fencing.samples.search import every_order
from tests.fencing.samples.sql_stores import PostgreSQL, SQLite
from tests.support.sampling import sample
from ticketing.fencing import marks


@pytest.fixture(params=sample(["last wake-up", "every wake-up"], ["last wake-up"]))
def search(node, request, monkeypatch):
    """Run `every_order`, and print the number of orders, which `pytest -sv` shows."""
    # The default idle limit is the lease, which a holder keeps long. A test of the contract checks that default.
    monkeypatch.setattr(marks, "lease_of", idle_limit_of)
    play = partial(every_order, node, last_wake_up=request.param == "last wake-up")
    return lambda *arguments, **options: print(play(*arguments, **options), "orders", end=" ")


@pytest.fixture
def postgresql(postgres):
    with closing(PostgreSQL(postgres)) as store:
        yield store


@pytest.fixture
def sqlite(tmp_path):
    with closing(SQLite(tmp_path / "shop.db")) as store:
        yield store
