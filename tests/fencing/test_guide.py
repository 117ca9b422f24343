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
import psycopg
import pymysql
import pytest
from psycopg_pool import ConnectionPool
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
    fenced_transaction,
    marks_schema,
)
from ticketing.testing import TemporaryNode

PAGE = (Path(__file__).parents[2] / "docs/guides/fencing.md").read_text(encoding="utf-8")
SECTION = ("clients/python/README.md", "Fence database writes")
PROGRAM, *SNIPPETS = examples(*SECTION)
SCHEMA, CUTOFF, PRUNE, *SCRIPTS, CONDITIONAL = examples("fencing.md", language="sql")
ROUTER, TENANT, CALLBACK = examples("fencing.md", "Which writes the block covers")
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
        ("time limit", "postgresql"),
    ],
)
def test_the_driver_examples_lose_no_sale_under_default_isolation(driver, database, broker, request):
    url = request.getfixturevalue(f"{database}_url")
    source = SNIPPETS[["django", "sqlalchemy", "asyncpg", "time limit"].index(driver)]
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


@pytest.fixture
def seats_url(postgresql_url):
    with new_engine(postgresql_url).begin() as connection:
        create_seats(connection)
    return str(postgresql_url)


def test_the_opening_sale_prints_what_its_comments_show(seats_url, node, monkeypatch, capsys):
    monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
    source = examples("fencing.md")[0]
    with ConnectionPool(seats_url, min_size=1) as pool:
        exec(source, names := {"pool": pool})
    names["broker"].close()
    assert capsys.readouterr().out.split() == re.findall(r"# (\w+)", source) == ["True", "False"]


ROUTED_PROJECT = """
import django
from django.conf import settings
from django.db import connections, models
from ticketing import TicketBroker
from ticketing.fencing import create_marks, fenced_transaction

class Router:
    db_for_read = db_for_write = lambda *_, **__: "sales"

databases = {name: {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"} for name in ("default", "sales")}
settings.configure(DATABASES=databases, DATABASE_ROUTERS=[Router()])
django.setup()

class Sale(models.Model):
    seat = models.IntegerField()

    class Meta:
        app_label = "shop"

with connections["sales"].schema_editor() as editor:
    editor.create_model(Sale)
create_marks(connections["sales"])
broker = TicketBroker.from_config()

def send_ticket(sale):
    with broker.lock(f"seat/{sale.seat}", wait=20):
        print(*Sale.objects.values_list("seat", flat=True))
"""


@pytest.mark.process
def test_a_routed_sale_rolls_back_and_later_work_gets_the_key(node, monkeypatch):
    monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
    failing = f"try: exec({ROUTER + '    1 / 0'!r})\nexcept ZeroDivisionError: pass\n"
    program = ROUTED_PROJECT + failing + ROUTER + CALLBACK
    assert subprocess.check_output([sys.executable, "-c", program], text=True, timeout=60) == "17 18\n"


def test_tenants_that_name_the_schema_share_their_marks(seats_url, broker):
    with broker.lock("seat/17") as stale:
        pass
    with psycopg.connect(seats_url, options="-c search_path=shop,public", autocommit=True) as tenant:
        tenant.execute("CREATE SCHEMA shop")
        create_marks(tenant)
        exec(TENANT, {"fenced_transaction": fenced_transaction, "broker": broker, "db": tenant})
    with psycopg.connect(seats_url) as other, pytest.raises(StaleTokenError):
        advance_marks(other, stale, table="public.ticketing_marks")


def test_pruning_during_a_sale_keeps_the_marks_that_later_holders_need(seats_url, postgresql_url, broker):
    engine = new_engine(postgresql_url)

    def sell(key):
        with fenced_transaction(broker.lock(key), connect=engine.connect) as (_, ticket):
            return ticket

    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as admin:
        admin.exec_driver_sql("SET lock_timeout = '5s'")
        for key in ("old", "sold-again", "in-a-sale", "newest"):
            sell(key)
        cutoff = admin.scalar(text(CUTOFF))
        with broker.lock_all(["old", "sold-again", "in-a-sale"]) as frozen:
            pass
        sell("sold-again")
        with fenced_transaction(broker.lock("in-a-sale"), connect=engine.connect):
            assert [admin.execute(text(PRUNE), {"cutoff": cutoff}).rowcount for _ in range(2)] == [1, 0]
        assert "old" not in admin.scalars(text("SELECT key FROM ticketing_marks")).all()
    sell("old")
    for key in frozen.keys:
        with engine.connect() as db, pytest.raises(StaleTokenError):
            advance_mark(db, key, frozen.token)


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
