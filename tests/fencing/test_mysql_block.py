"""The block's short path on MySQL and MariaDB keeps every check, and no connection keeps its short `wait_timeout`."""

# ruff: noqa: PT012 - the block under test has several statements

import gc
import math
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress

import pymysql
import pytest
from django.db import transaction
from sqlalchemy import event, text
from sqlalchemy.orm import Session

from tests.fencing.shops import BusinessError, new_engine, open_pymysql
from tests.fencing.tills import OPENERS, Till, pooled_engine
from ticketing import FakeTicket
from ticketing.fencing import (
    NoTransactionError,
    StaleSnapshotError,
    StaleTokenError,
    advance_mark,
    advance_marks,
    fenced_transaction,
    mysql,
)

pytestmark = pytest.mark.slow

LIMIT = text("SELECT @@wait_timeout")
RECORD_LIMIT = "INSERT INTO sold VALUES (@@wait_timeout)"


@pytest.fixture(params=["real_mysql_url", "mysql_url"], ids=["mysql", "mariadb"])
def url(request):
    return request.getfixturevalue(request.param)


@pytest.fixture
def engine(real_mysql_url):
    Till(real_mysql_url, "session")
    options = {"init_command": "SET wait_timeout = 777", "ssl_disabled": True}
    with pooled_engine(real_mysql_url, connect_args=options) as engine:
        yield engine


@pytest.mark.parametrize(
    ("driver", "borrowed", "own", "added", "added_on_mysql_with_the_limit"),
    [
        ("pymysql-autocommit", False, 2, 4, 5),
        ("pymysql-autocommit", True, 2, 4, 5),
        ("django", False, 3, 3, 5),
        ("sqlalchemy", False, 1, 4, 5),
        ("pymysql", True, 1, 4, 5),
        ("django-manual", False, 3, 5, 7),
        ("pymysql", False, 1, 5, 6),
    ],
)
def test_round_trips(
    broker, url, request, monkeypatch, driver, borrowed, own, added, added_on_mysql_with_the_limit
):
    def count(connection, *command):
        sent.append(command)
        send(connection, *command)

    async def scenario():
        await till.execute("DO 1")
        (db := till.connection).commit()
        source = {"connect": lambda: nullcontext(db)} if borrowed else {"connection": db}
        monkeypatch.setattr(pymysql.Connection, "_execute_command", count)
        for reentrant, idle_timeout in (False, math.inf), (False, 60), (False, None), (True, None):
            sent.clear()
            with fenced_transaction(
                broker.lock("key", reentrant=reentrant), idle_timeout=idle_timeout, **source
            ):
                pass
            counter = 1 if reentrant else 0  # Only a ticket that can write again counts its transactions.
            assert len(sent) == own + counter + (added if idle_timeout == math.inf else with_the_limit), sent

    on_mariadb = added + (1 if "autocommit" in driver else 2)  # One statement restores both settings.
    with_the_limit = added_on_mysql_with_the_limit if "mysql_server" in request.fixturenames else on_mariadb
    till, send, sent = Till(url, driver), pymysql.Connection._execute_command, []
    till.run(scenario)


@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("idle_timeout", [math.inf, 60])
def test_a_borrowed_connections_open_transaction_is_refused_and_left_alone(url, autocommit, idle_timeout):
    def block():
        return fenced_transaction(FakeTicket(), connect=lambda: nullcontext(db), idle_timeout=idle_timeout)

    till = Till(url, "pymysql")
    with open_pymysql(url, autocommit) as (db, execute):
        execute("SET wait_timeout = 777")
        db.begin()
        execute("INSERT INTO sold VALUES (1)")
        with pytest.raises(ValueError, match="neither begins a transaction"), block():
            pytest.fail("the body ran")
        assert till.sold() == []
        db.commit()
        with pytest.raises(BusinessError), block():
            execute("INSERT INTO sold VALUES (2)")
            raise BusinessError
        with block():
            execute(RECORD_LIMIT.replace("@@wait_timeout", "@@wait_timeout + 1"))
        execute(RECORD_LIMIT)
        db.commit()
    assert till.sold() == ([1, 61, 777] if idle_timeout == 60 else [1, 777, 778])


def test_a_session_whose_begin_hook_used_a_table_still_gets_the_limit(engine):
    with Session(engine) as db:
        event.listen(db, "after_begin", lambda *call: call[2].execute(text("SELECT * FROM sold")))
        with fenced_transaction(FakeTicket(), db, idle_timeout=60):
            assert db.scalar(LIMIT) == 60
        assert db.scalar(LIMIT) == 777


@pytest.mark.parametrize("guess", [False, True])
def test_an_open_transaction_is_found_whatever_the_server_calls_itself(url, guess):
    def execute(statement, _parameters):
        cursor.execute(statement)
        return cursor.fetchone()

    Till(url, "pymysql")
    with open_pymysql(url, autocommit=False) as (db, _), db.cursor() as cursor:
        cursor.execute("SET SESSION TRANSACTION READ ONLY")
        assert not mysql.is_open(execute, mariadb=guess)
        cursor.execute("SELECT * FROM sold")
        assert mysql.is_open(execute, mariadb=guess)
        with pytest.raises(pymysql.OperationalError, match="READ ONLY"):
            advance_mark(db, "key", 10)


@pytest.mark.parametrize("mode", ["''", "'' /*M! 'SIMULTANEOUS_ASSIGNMENT' */"])
def test_a_stale_token_is_refused_in_any_sql_mode(url, mode):
    till = Till(url, "pymysql")
    with open_pymysql(url, autocommit=True) as (db, execute):
        execute("ALTER TABLE ticketing_marks MODIFY token INT NOT NULL")
        execute(f"SET sql_mode = {mode}")
        for token in (5, 7, 6, 2**40):  # The last one does not fit into the column.
            with suppress(StaleTokenError), fenced_transaction(FakeTicket(token=token), db):
                execute(f"INSERT INTO sold VALUES ({token})")
    assert (till.sold(), till.outside("SELECT token FROM ticketing_marks ORDER BY `key`")) == ([5, 7], [7, 2])


@pytest.mark.parametrize("column", ["BIGINT UNSIGNED", "DECIMAL(19)", "DECIMAL(20)", "VARCHAR(32)"])
def test_a_stale_token_is_refused_in_a_column_of_any_exact_type(url, column):
    till, high = Till(url, "pymysql"), 2**61
    with open_pymysql(url, autocommit=True) as (db, execute):
        execute(f"ALTER TABLE ticketing_marks MODIFY token {column}")
        execute("INSERT INTO ticketing_marks VALUES ('key', NULL)")
        for token in (9, 10, 5, high + 1, high):  # As text, 5 is above 10. As floats, the last two are equal.
            with suppress(StaleTokenError), fenced_transaction(FakeTicket(token=token), db):
                execute(f"INSERT INTO sold VALUES ({token % high})")
    assert till.sold() == [1, 9, 10]


def test_a_snapshot_that_a_begin_hook_opened_is_still_checked(url):
    till = Till(url, "session")

    def read_before_the_last_commit(_session, _transaction, connection):
        connection.execute(text("SELECT * FROM sold"))
        till.outside("INSERT INTO ticketing_marks VALUES ('key', 1)")

    with Session(till.engine) as db:
        event.listen(db, "after_begin", read_before_the_last_commit)
        with pytest.raises(StaleSnapshotError), fenced_transaction(FakeTicket(token=2), db):
            pytest.fail("the body ran")


@pytest.mark.parametrize("idle_timeout", [math.inf, 60])
def test_a_begin_hook_can_make_a_read_only_session_write(url, idle_timeout):
    till = Till(url, "sqlalchemy")
    options = {"init_command": "SET SESSION TRANSACTION READ ONLY", "ssl_disabled": True}
    engine = new_engine(url, connect_args=options)
    event.listen(engine, "begin", lambda db: db.exec_driver_sql("SET TRANSACTION READ WRITE"))
    with fenced_transaction(FakeTicket(), connect=engine.connect, idle_timeout=idle_timeout) as (db, _):
        db.execute(text("INSERT INTO sold VALUES (1)"))
    assert till.sold() == [1]


@pytest.mark.parametrize("block", [False, True])
def test_a_dropped_connection_is_freed_without_a_collection(url, block):
    Till(url, "pymysql")
    gc.disable()
    try:
        with open_pymysql(url, autocommit=False) as (db, _):
            references = sys.getrefcount(db)
            if block:
                with fenced_transaction(FakeTicket(), db):
                    pass
            else:
                advance_mark(db, "key", 1)
            assert sys.getrefcount(db) == references
    finally:
        gc.enable()


def test_sqlalchemy_with_autocommit_is_refused_before_the_body(url):
    Till(url, "sqlalchemy")
    engine = new_engine(url, autocommit=True)
    with pytest.raises(NoTransactionError), fenced_transaction(FakeTicket(), connect=engine.connect):
        pytest.fail("the body ran")


def test_a_reconnect_just_before_the_commit_fails_the_block(url):
    class Reconnecting(pymysql.Connection):
        def query(self, sql, *arguments, **options):
            if sql == "COMMIT":
                self.close()
                self.connect()
            return super().query(sql, *arguments, **options)

    till = Till(url, "pymysql")
    with open_pymysql(url, autocommit=True) as (db, execute):
        db.__class__ = Reconnecting
        with (
            pytest.raises(NoTransactionError, match="none of its writes"),
            fenced_transaction(FakeTicket(), db),
        ):
            execute("INSERT INTO sold VALUES (1)")
    assert till.sold() == []


def test_a_write_after_a_caught_deadlock_is_not_stored(url):
    till = Till(url, "pymysql")
    with open_pymysql(url, True) as (db, execute), open_pymysql(url, False) as (rival, compete):
        compete("INSERT INTO sold VALUES " + ", ".join(f"({seat})" for seat in range(10, 40)))
        with (
            ThreadPoolExecutor(1) as thread,
            pytest.raises(NoTransactionError),
            fenced_transaction(FakeTicket(), db),
        ):
            execute("INSERT INTO sold VALUES (1)")
            thread.submit(compete, "INSERT INTO sold VALUES (1)")
            with pytest.raises(pymysql.OperationalError, match="Deadlock"):  # The smaller transaction loses.
                execute("INSERT INTO sold VALUES (10)")
            execute("INSERT INTO sold VALUES (99)")
        rival.rollback()
        assert db.get_autocommit()
    assert till.sold() == []


@pytest.mark.parametrize("ending", ["flush", "commit", "rollback", "close"])
def test_the_pool_never_gets_the_short_limit(engine, ending):
    @event.listens_for(engine, "checkin")
    def note(driver, _record):
        with driver.cursor() as cursor:
            cursor.execute(LIMIT.text)
            limits.extend(cursor.fetchone())

    limits = []
    with (
        Session(engine) as db,
        nullcontext() if ending == "flush" else pytest.raises(NoTransactionError),
        fenced_transaction(FakeTicket(), db, idle_timeout=59.5),
    ):
        assert db.scalar(LIMIT) == 60
        getattr(db, ending)()
    assert limits == [777]


@pytest.mark.parametrize("fails", [False, True])
def test_the_limit_ends_with_a_block_in_a_sessions_test_transaction(engine, fails):
    with engine.begin() as outer:
        db = Session(outer, join_transaction_mode="create_savepoint")
        with suppress(BusinessError), fenced_transaction(FakeTicket(), db, idle_timeout=60):
            assert db.scalar(LIMIT) == 60
            if fails:
                raise BusinessError
        assert outer.scalar(LIMIT) == 777


@pytest.mark.parametrize("in_test_case", [False, True])
def test_djangos_commit_callbacks_run_without_the_limit(real_mysql_url, in_test_case):
    async def scenario():
        await till.execute("SET wait_timeout = 777")
        test_case = transaction.atomic()
        test_case._from_testcase = True
        with test_case if in_test_case else nullcontext():
            async with till.fenced(FakeTicket(), idle_timeout=60):
                await till.execute(RECORD_LIMIT)
                transaction.on_commit(lambda: till.connection.cursor().execute(RECORD_LIMIT))

    till = Till(real_mysql_url, "django")
    till.run(scenario)
    assert till.sold() == [60, 777]


@pytest.mark.parametrize("driver", ["django", "sqlalchemy", "session", "async-session"])
def test_a_connection_that_keeps_the_limit_is_replaced_and_the_sale_stands(
    real_mysql_url, monkeypatch, driver
):
    async def scenario():
        for idle_timeout in (60, math.inf):
            async with till.fenced(FakeTicket(), idle_timeout=idle_timeout):
                await till.execute(RECORD_LIMIT)

    monkeypatch.setattr(mysql, "RESTORE_WAIT_TIMEOUT", "SET missing = 1")
    till = Till(real_mysql_url, driver)
    till.run(scenario)
    assert till.sold() == [60, 28_800]


def test_the_limit_is_refused_where_nothing_can_restore_it(engine):
    with engine.begin() as db, pytest.raises(ValueError, match="cannot apply idle_timeout"):
        advance_mark(db, "key", 1, idle_timeout=60)
    with engine.begin() as db:
        advance_marks(db, FakeTicket())
        assert db.scalar(LIMIT) == 777


@pytest.mark.parametrize("fails", [False, True])
def test_a_two_phase_session_gets_the_limit_and_gives_it_back(engine, fails):
    with Session(engine, twophase=True) as db, suppress(BusinessError), fenced_transaction(FakeTicket(), db):
        db.execute(text(RECORD_LIMIT))
        if fails:
            raise BusinessError
    with engine.connect() as db:
        assert (db.scalar(text("SELECT seat FROM sold")), db.scalar(LIMIT)) == (None if fails else 30, 777)


@pytest.mark.parametrize("driver", OPENERS["mysql"])
def test_mariadbs_own_limits_are_replaced_and_restored(mysql_url, driver):
    names = [f"@@idle_{kind}transaction_timeout" for kind in ("", "write_", "readonly_")]

    async def scenario():
        async with till.fenced(FakeTicket(), idle_timeout=math.inf):
            await till.execute("SET {} = 0, {} = 701, {} = 702".format(*names))
        async with till.fenced(FakeTicket(), idle_timeout=60):
            await till.sell(" + ".join(names))
        with suppress(BusinessError):
            async with till.fenced(FakeTicket(), idle_timeout=60):
                raise BusinessError
        async with till.fenced(FakeTicket(), idle_timeout=math.inf):
            for name in names:
                await till.sell(name)

    till = Till(mysql_url, driver)
    till.run(scenario)
    assert till.sold() == [0, 3 * 60, 701, 702]
