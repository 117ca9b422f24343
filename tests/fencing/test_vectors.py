"""Fencing follows the marks vectors that all libraries share, also on a table that an ORM created."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from tests.conformance.vectors import MARKS
from tests.fencing.shops import Shop, new_engine
from ticketing.fencing import StaleTokenError, advance_marks, marks_schema


@pytest.mark.parametrize("schema", [0, 1], ids=["own", "varchar"])
@pytest.mark.parametrize(
    "database",
    ["sqlite", *(pytest.param(name, marks=pytest.mark.slow) for name in ("postgresql", "mysql"))],
)
def test_vectors(database, schema, request):
    assert MARKS["schemas"][database][0] == marks_schema(database)
    with new_engine(request.getfixturevalue(f"{database}_url")).connect() as connection:
        with connection.begin():
            connection.exec_driver_sql(MARKS["schemas"][database][schema])
        for case in MARKS["cases"]:
            for step in case["steps"]:
                ticket = SimpleNamespace(**step | {"token": int(step["token"])})
                with pytest.raises(StaleTokenError) if step["stale"] else nullcontext(), connection.begin():
                    advance_marks(connection, ticket)
            with connection.begin():
                rows = connection.exec_driver_sql("SELECT * FROM ticketing_marks WHERE token > 0").all()
                connection.exec_driver_sql("DELETE FROM ticketing_marks")
            marks = {key.decode() if isinstance(key, bytes) else key: str(token) for key, token in rows}
            counters = {f"{key} +" for key in case["marks"]} if database == "mysql" else set()
            assert counters <= marks.keys(), case["name"]
            assert {key: marks[key] for key in marks.keys() - counters} == case["marks"], case["name"]


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "asyncpg"])
def test_each_way_of_binding_parameters_accepts_a_varchar_key(postgresql_url, driver):
    with new_engine(postgresql_url).begin() as connection:
        connection.exec_driver_sql(MARKS["schemas"]["postgresql"][1])
    shop = Shop(postgresql_url, driver)
    shop.read(4)
    shop.sell(5)
    with pytest.raises(StaleTokenError):
        shop.read(4)
