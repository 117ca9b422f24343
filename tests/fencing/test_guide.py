"""The examples in docs/guides/fencing.md work."""

import ast
import asyncio
import itertools
import re
import subprocess
import sys
from pathlib import Path

import asyncpg
import pytest
from sqlalchemy import text

from tests.fencing.shops import new_engine, open_django
from ticketing.fencing import StaleTokenError, advance_mark, advance_marks, create_marks
from ticketing.testing import TemporaryNode

PAGE = (Path(__file__).parents[2] / "docs/guides/fencing.md").read_text(encoding="utf-8")
PROGRAM, *SNIPPETS = re.findall(r"```python\n(.*?)```", PAGE, re.DOTALL)
POSTGRESQL, MYSQL, CONDITIONAL = re.findall(r"```sql\n(.*?)```", PAGE, re.DOTALL)


@pytest.mark.process
def test_the_first_example_rejects_the_stale_holder(tmp_path, monkeypatch):
    with TemporaryNode() as node:
        monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
        output = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tmp_path, text=True, timeout=60)
    assert output == re.search(r"```text\n(.*?)```", PAGE, re.DOTALL)[1]


def create_seats(connection):
    create_marks(connection)
    connection.execute(text("CREATE TABLE seats (id INTEGER, owner TEXT, token BIGINT)"))
    connection.execute(text("INSERT INTO seats VALUES (17, NULL, 0)"))


@pytest.fixture(scope="module")
def broker():
    with TemporaryNode() as node:
        yield node.broker()


async def run_example(source, url, broker):
    names = {"broker": broker, "engine": new_engine(url)}
    code = compile(source, "<example>", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    if "pool" in source:
        async with asyncpg.create_pool(str(url), min_size=1, max_size=1) as pool:
            await eval(code, names | {"pool": pool})
        return

    def run():
        with open_django(url, autocommit=True):
            exec(code, names)

    await asyncio.to_thread(run)


@pytest.mark.process
@pytest.mark.parametrize(
    ("driver", "database"),
    [
        *itertools.product(["django", "sqlalchemy"], ["sqlite", "postgresql", "mysql"]),
        ("asyncpg", "postgresql"),
    ],
)
def test_the_driver_examples_lose_no_sale_under_default_isolation(driver, database, broker, request):
    url = request.getfixturevalue(f"{database}_url")
    source = SNIPPETS[["django", "sqlalchemy", "asyncpg"].index(driver)]
    with new_engine(url).begin() as connection:
        create_marks(connection)
        connection.execute(text("CREATE TABLE stock AS SELECT 10 AS units"))
    with open_django(url, autocommit=True):  # Django's setup is not thread-safe.
        pass

    async def sell_six():
        await asyncio.gather(*(run_example(source, url, broker) for _ in range(6)))

    asyncio.run(sell_six())
    with new_engine(url).connect() as connection:
        assert connection.scalar(text("SELECT units FROM stock")) == 4
        assert connection.scalar(text("SELECT token FROM ticketing_marks")) > 0


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite", "postgresql", "mysql"])
def test_the_plain_sql_shares_its_marks_with_the_library(database, request):
    script = {"sqlite": POSTGRESQL.replace("GREATEST", "max"), "postgresql": POSTGRESQL, "mysql": MYSQL}[
        database
    ]
    with new_engine(request.getfixturevalue(f"{database}_url")).begin() as connection:
        create_seats(connection)
        for token, mark in ((7, 7), (7, 7), (8, 8), (7, 8)):
            values = {"key": "좌석", "token": token, "owner": str(token)}
            results = [connection.execute(text(sql), values) for sql in script.split(";")[:-1]]
            assert results[-1].scalar() == mark
            assert connection.execute(text(CONDITIONAL), values).rowcount == (token == mark)
        with pytest.raises(StaleTokenError):
            advance_mark(connection, "좌석", 7)


@pytest.mark.process
@pytest.mark.parametrize("database", ["sqlite", "postgresql", "mysql"])
def test_readers_pass_together_until_a_later_writer_has_written(database, broker, request):
    engine = new_engine(request.getfixturevalue(f"{database}_url"))

    def fence(ticket):
        with engine.begin() as connection:
            create_marks(connection)
        with engine.begin() as connection:
            advance_marks(connection, ticket)

    with broker.lock("prices", shared=True) as first, broker.lock("prices", shared=True) as second:
        fence(second)
        fence(first)
    with broker.lock("prices") as writer:
        fence(writer)
    with pytest.raises(StaleTokenError):
        fence(second)
    with broker.lock("prices", shared=True) as later:
        fence(later)
