"""The SQL in docs/guides/fencing.md and the fencing examples in the Python README work."""

import ast
import asyncio
import itertools
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

import asyncpg
import pymysql
import pytest
from sqlalchemy import text
from sqlalchemy.exc import OperationalError

from tests.fencing.shops import new_engine, open_django
from tests.support.runbook import examples
from ticketing.fencing import (
    StaleTokenError,
    advance_mark,
    advance_marks,
    check_mark,
    create_marks,
    marks_schema,
)
from ticketing.testing import TemporaryNode

PAGE = (Path(__file__).parents[2] / "docs/guides/fencing.md").read_text(encoding="utf-8")
SECTION = ("clients/python/README.md", "Fence database writes")
PROGRAM, *SNIPPETS = examples(*SECTION)
SCHEMA, *SCRIPTS, CONDITIONAL = examples("fencing.md", language="sql")
SQL = dict(
    zip(itertools.product(["writer", "reader"], ["postgresql", "mysql", "sqlite"]), SCRIPTS, strict=True)
)


@pytest.mark.process
def test_the_first_example_rejects_the_stale_holder(tmp_path, monkeypatch):
    with TemporaryNode() as node:
        monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
        output = subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tmp_path, text=True, timeout=60)
    assert [output] == examples(*SECTION, "text")


def test_the_table_is_the_one_that_the_library_creates():
    assert marks_schema("postgresql") + ";\n" == SCHEMA


def create_seats(connection):
    create_marks(connection)
    connection.execute(text("CREATE TABLE seats (id INTEGER, owner TEXT, token BIGINT)"))
    connection.execute(text("INSERT INTO seats VALUES (17, NULL, 0)"))


@pytest.fixture(scope="module")
def broker(node):
    with node.broker() as broker:
        yield broker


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


def run_sql(connection, script, values):
    return [connection.execute(text(sql), values) for sql in script.split(";")[:-1]][-1].scalar()


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite", "postgresql", "mysql"])
def test_the_plain_sql_of_a_reader_blocks_a_writer_of_a_new_key(database, request):
    engine, values = new_engine(request.getfixturevalue(f"{database}_url")), {"key": "new", "token": 7}
    with engine.begin() as connection:
        create_marks(connection)

    def write():
        with engine.begin() as connection:
            return run_sql(connection, SQL["writer", database], values)

    with ThreadPoolExecutor(1) as pool:
        with engine.begin() as reader:
            assert run_sql(reader, SQL["reader", database], values) == 0
            writer = pool.submit(write)
            assert not wait([writer], 0.3).done
        assert writer.result(20) == 7


def test_the_plain_sql_of_a_writer_waits_for_a_reader_without_a_row(postgresql_url):
    engine = new_engine(postgresql_url)
    with engine.begin() as connection:
        create_marks(connection)
    with engine.connect() as first, engine.connect() as second, engine.connect() as writer:
        check_mark(first, "new", 5)
        check_mark(second, "new", 6)
        first.rollback()
        writer.exec_driver_sql("SET lock_timeout = '200ms'")
        with pytest.raises(OperationalError, match="lock timeout"):
            run_sql(writer, SQL["writer", "postgresql"], {"key": "new", "token": 7})


def test_the_advice_for_mysql_ends_a_frozen_transaction(mysql_url):
    engine = new_engine(mysql_url)
    with engine.connect() as frozen, engine.connect() as following:
        create_marks(frozen)
        frozen.exec_driver_sql(re.search(r"`(SET SESSION wait_timeout = )30`", PAGE)[1] + "1")
        advance_mark(frozen, "key", 5)
        frozen_connection = frozen.connection.driver_connection
        advance_mark(following, "key", 6)
        with pytest.raises(pymysql.OperationalError):
            frozen_connection.commit()
        frozen.invalidate()


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite", "postgresql", "mysql"])
def test_the_plain_sql_shares_its_marks_with_the_library(database, request):
    with new_engine(request.getfixturevalue(f"{database}_url")).begin() as connection:
        create_seats(connection)
        for token, mark in ((7, 7), (7, 7), (8, 8), (7, 8)):
            values = {"key": "좌석", "token": token, "owner": str(token)}
            assert run_sql(connection, SQL["writer", database], values) == mark
            assert run_sql(connection, SQL["reader", database], values) == mark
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
