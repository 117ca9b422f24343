"""What `connect` adds to the contract: the pool can neither delay the release nor change the result."""

import asyncio
import contextvars
import sqlite3
from contextlib import asynccontextmanager, closing, contextmanager, nullcontext, suppress

import asyncpg
import pytest
from psycopg_pool import ConnectionPool
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import sessionmaker

from tests.fencing.shops import BusinessError, new_engine
from tests.fencing.tills import Till
from ticketing import FakeTicket, LeaseLost
from ticketing.fencing import fenced_transaction, fenced_transaction_async

SALE = text("INSERT INTO sold VALUES (1)")


@pytest.fixture
def till(sqlite_url):
    return Till(sqlite_url, "sqlite3")


@pytest.mark.parametrize("body_fails", [False, True])
@pytest.mark.parametrize("pool_fails", [False, True])
def test_the_pools_exit_follows_the_release_and_keeps_the_result(till, caplog, body_fails, pool_fails):
    @contextmanager
    def connect():
        with suppress(BusinessError), till.engine.connect() as db:
            yield db
        released.append(ticket.released)
        if pool_fails:
            raise OSError("no reset")

    released = []
    with (
        pytest.raises(BusinessError) if body_fails else nullcontext(),
        fenced_transaction(FakeTicket(), connect=connect) as (db, ticket),
    ):
        db.execute(SALE)
        if body_fails:
            raise BusinessError
    assert (released, till.sold(), "no reset" in caplog.text) == (
        [True],
        [] if body_fails else [1],
        pool_fails,
    )


async def test_a_timeout_in_the_pools_exit_does_not_hide_the_sale(till, sqlite_url):
    current = contextvars.ContextVar("current", default=None)

    @asynccontextmanager
    async def connect():
        async with new_engine(sqlite_url, "sqlite+aiosqlite", create=create_async_engine).connect() as db:
            before = current.set(db)
            yield db
            current.reset(before)
        released.append(ticket.released)
        limit.reschedule(0)
        await asyncio.Event().wait()

    released = []
    async with (
        asyncio.timeout(None) as limit,
        fenced_transaction_async(FakeTicket(), connect=connect) as (db, ticket),
    ):
        await db.execute(SALE)
    await asyncio.sleep(0)
    assert (released, till.sold(), current.get()) == ([True], [1], None)


async def test_a_timeout_ends_the_wait_for_an_exhausted_pool():
    ticket = FakeTicket()
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0), fenced_transaction_async(ticket, connect=lambda: asyncio.Semaphore(0)):
            pytest.fail("the body ran")
    assert ticket.released


def test_a_lease_that_ends_during_the_wait_for_the_pool_runs_no_body(till):
    def connect():
        ticket.lose()
        return db

    ticket, db = FakeTicket(), till.engine.connect()
    with pytest.raises(LeaseLost), fenced_transaction(ticket, connect=connect):
        pytest.fail("the body ran")
    assert db.closed


def test_wrong_arguments_name_the_right_call(till):
    with closing(sqlite3.connect(":memory:")) as db:
        for arguments, advice in [
            ({}, "exactly one"),
            ({"connection": db, "connect": till.engine.connect}, "exactly one"),
            ({"connect": till.engine}, "without calling it"),
            ({"connect": lambda: asyncio.sleep(0)}, "does not accept the coroutine"),
            ({"connection": till.engine}, "connect=engine.connect"),
            ({"connection": sessionmaker()}, "connect=Session"),
            ({"connection": ConnectionPool(open=False)}, "connect=pool.connection"),
        ]:
            with pytest.raises(TypeError, match=advice), fenced_transaction(FakeTicket(), **arguments):
                pytest.fail("the body ran")


async def test_the_error_for_an_asyncpg_pool_names_connect():
    with pytest.raises(TypeError, match=r"connect=pool\.acquire"):
        async with fenced_transaction_async(FakeTicket(), asyncpg.create_pool()):
            pytest.fail("the body ran")


def test_a_function_that_begins_a_transaction_gets_advice_that_works(till):
    sessions = sessionmaker(till.engine)
    for seat, (wrong, right, advice) in enumerate(
        [
            (till.engine.begin, till.engine.connect, "connect=engine.connect"),
            (sessions.begin, sessions, "connect=Session"),
        ]
    ):
        with pytest.raises(ValueError, match=advice), fenced_transaction(FakeTicket(), connect=wrong):
            pytest.fail("the body ran")
        with fenced_transaction(FakeTicket(), connect=right) as (db, _):
            db.execute(text(f"INSERT INTO sold VALUES ({seat})"))
    assert till.sold() == [0, 1]


@pytest.mark.parametrize("option", [{"reread": "false"}, {"commit_guard": None}])
def test_an_option_must_be_true_or_false(till, option):
    with pytest.raises(ValueError, match=f"invalid {next(iter(option))}"):
        fenced_transaction(FakeTicket(), connect=till.engine.connect, **option)


@pytest.mark.parametrize("driver", ["django", "sqlalchemy"])
def test_the_error_for_another_database_names_the_supported_ones(sqlite_url, driver):
    async def scenario():
        if driver == "django":
            till.connection.vendor = "oracle"
        else:
            till.connection.dialect.name = "oracle"
        with pytest.raises(
            TypeError, match="not support oracle; it supports sqlite, postgresql, mysql, mariadb"
        ):
            async with till.fenced(ticket):
                pytest.fail("the body ran")

    till, ticket = Till(sqlite_url, driver), FakeTicket()
    till.run(scenario)
    assert ticket.released
