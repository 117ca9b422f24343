from contextlib import closing
from functools import partial

import pytest

from tests.fencing.samples.search import every_order
from tests.fencing.samples.sql_stores import PostgreSQL, SQLite
from tests.support.sampling import sample


@pytest.fixture(params=sample(["last wake-up", "every wake-up"], ["last wake-up"]))
def search(node, request):
    """Run `every_order`, and print the number of orders, which `pytest -sv` shows."""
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
