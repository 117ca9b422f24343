from contextlib import closing

import pytest

from tests.fencing.samples.search import every_order
from tests.fencing.samples.sql_stores import PostgreSQL, SQLite


@pytest.fixture
def search(node):
    """Run `every_order`, and print the number of orders, which `pytest -sv` shows."""
    return lambda *arguments, **options: print(every_order(node, *arguments, **options), "orders", end=" ")


@pytest.fixture
def postgresql(postgres):
    with closing(PostgreSQL(postgres)) as store:
        yield store


@pytest.fixture
def sqlite(tmp_path):
    with closing(SQLite(tmp_path / "shop.db")) as store:
        yield store
