"""The manual's fencing samples and advice work. tests/fencing/samples runs them with a frozen holder."""

import asyncio
import itertools
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor, wait

import psycopg
import pytest
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sqlalchemy import text
from sqlalchemy.exc import OperationalError

from tests.fencing.shops import new_engine
from tests.support.runbook import examples, section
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

SECTION = ("clients/python/README.md", "Fence database writes")
PROGRAM, *SNIPPETS = examples(*SECTION)
*SCRIPTS, CUTOFF, PRUNE = examples("docs/reference/fencing-sql.md", language="sql")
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
    tables = [marks_schema(dialect) + ";\n" for dialect in ("postgresql", "mysql", "sqlite")]
    assert examples("fencing.md", "Create the table", "sql") == tables


def create_seats(connection):
    create_marks(connection)
    connection.execute(text("CREATE TABLE seats (id INTEGER, owner TEXT, token BIGINT)"))
    connection.execute(text("INSERT INTO seats VALUES (17, NULL, 0)"))


@pytest.fixture(scope="module")
def broker(node):
    with node.broker() as broker:
        yield broker


@pytest.mark.process
@pytest.mark.parametrize("database", ["sqlite", "postgresql", "mysql"])
def test_the_sqlalchemy_example_loses_no_sale_under_default_isolation(database, broker, request):
    url = request.getfixturevalue(f"{database}_url")
    with new_engine(url).begin() as connection:
        create_marks(connection)
        connection.execute(text("CREATE TABLE stock AS SELECT 10 AS units"))
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda _: exec(SNIPPETS[0], {"broker": broker, "engine": new_engine(url)}), range(6)))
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
    source = examples("fencing.md", "Sell a seat")[0]
    with ConnectionPool(seats_url, min_size=1) as pool:
        exec(source, names := {"pool": pool})
        with pool.connection() as db:
            db.execute("UPDATE seats SET owner = NULL")
        assert [names["sell"](17, buyer) for buyer in (42, 42, "42", 43)] == [True, True, True, False]
    names["broker"].close()
    assert capsys.readouterr().out.split() == re.findall(r"print.*# (\w+)", source) == ["True", "False"]


IN_TASKS = """
        async with asyncio.TaskGroup() as tasks:
            for seat in sorted(seats):
                tasks.create_task(sell(seat))
"""


@pytest.mark.parametrize("tasks", [False, True])
async def test_a_failed_cart_keeps_no_seat(seats_url, broker, tasks):
    async def owners():
        async with pool.connection() as db:
            return [owner async for (owner,) in await db.execute("SELECT owner FROM seats ORDER BY id")]

    source = examples("docs/guides/sell/cart.md")[0].replace("wait=2", "wait=60")
    if tasks:
        source = source.replace("for seat in sorted(seats):", "async def sell(seat):") + IN_TASKS
    async with AsyncConnectionPool(seats_url, min_size=1, kwargs={"autocommit": True}, open=False) as pool:
        async with pool.connection() as db:
            await db.execute("INSERT INTO seats VALUES (16), (18)")
        exec(source, names := {"pool": pool, "broker": broker, "asyncio": asyncio})
        await names["sell_cart"]([17], "anna")
        with pytest.RaisesGroup(pytest.RaisesExc(match="seat 17 is not for sale"), allow_unwrapped=True):
            await names["sell_cart"]([16, 17, 18], "ben")
        assert await owners() == [None, "anna", None]
        for _ in range(2):
            await names["sell_cart"]([16, "016", 18], 42)
        assert await owners() == ["42", "anna", "42"]


ROUTED_PROJECT = """
import contextlib, django
from django.conf import settings
from django.db import connections, models, router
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

for seat in (17, 18):
    with contextlib.suppress(AssertionError):
        with fenced_transaction(broker.lock("seats"), connections[router.db_for_write(Sale)]):
            Sale.objects.create(seat=seat)
            assert seat == 18
with broker.lock("seats", wait=20):
    print(*Sale.objects.values_list("seat", flat=True))
"""


@pytest.mark.process
def test_a_routed_sale_rolls_back_and_later_work_gets_the_key(node, monkeypatch):
    monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
    assert subprocess.check_output([sys.executable, "-c", ROUTED_PROJECT], text=True, timeout=60) == "18\n"


def test_tenants_that_name_the_schema_share_their_marks(seats_url, broker):
    with broker.lock("seat/17") as stale:
        pass
    with psycopg.connect(seats_url, options="-c search_path=shop,public", autocommit=True) as tenant:
        tenant.execute("CREATE SCHEMA shop")
        create_marks(tenant)
        with fenced_transaction(broker.lock("seat/17"), tenant, table="public.ticketing_marks"):
            tenant.execute("UPDATE public.seats SET owner = 'anna' WHERE id = 17")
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


@pytest.mark.slow
@pytest.mark.parametrize("role", ["writer", "reader"])
@pytest.mark.parametrize("database", ["postgresql", "mysql"])
def test_the_plain_sql_keeps_a_stricter_idle_limit(database, role, request):
    change, read = {
        "postgresql": (
            "SET idle_in_transaction_session_timeout = '{}s'",
            "SELECT extract(epoch FROM current_setting('idle_in_transaction_session_timeout')::interval)",
        ),
        "mysql": ("SET SESSION wait_timeout = {}", "SELECT @@wait_timeout"),
    }[database]
    with new_engine(request.getfixturevalue(f"{database}_url")).connect() as db:
        create_marks(db)
        for own_s, expected_s in [(777, 5), (4, 4)] + [(0, 5)] * (database == "postgresql"):
            db.exec_driver_sql(change.format(own_s))
            run_sql(db, SQL[role, database], {"key": "key", "token": 5})
            assert db.exec_driver_sql(read).scalar() == expected_s
            db.commit()


def test_the_advice_for_mysql_restores_the_idle_limit(mysql_url):
    (restore,) = re.findall(r"`(SET SESSION .*?)`", section("docs/reference/fencing-sql.md"))
    with new_engine(mysql_url).connect() as db:
        create_marks(db)
        db.exec_driver_sql("SET SESSION wait_timeout = 777")
        run_sql(db, SQL["writer", "mysql"], {"key": "key", "token": 5})
        db.commit()
        db.exec_driver_sql(restore)
        assert db.scalar(text("SELECT @@wait_timeout")) == 777


@pytest.mark.slow
@pytest.mark.parametrize("database", ["sqlite", "postgresql", "mysql"])
def test_the_plain_sql_shares_its_marks_with_the_library(database, request):
    with new_engine(request.getfixturevalue(f"{database}_url")).begin() as connection:
        create_seats(connection)
        for token, mark in ((7, 7), (7, 7), (8, 8), (7, 8)):
            values = {"key": "좌석", "token": token}
            assert run_sql(connection, SQL["writer", database], values) == mark
            assert run_sql(connection, SQL["reader", database], values) == mark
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
