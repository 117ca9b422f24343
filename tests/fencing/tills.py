"""A connection outside a transaction for every driver, behind one async interface.

A test is one coroutine for all drivers. With a blocking driver it never suspends, so it runs without an event loop.
"""

import asyncio
import contextlib
import sqlite3
from contextlib import asynccontextmanager, closing, contextmanager
from functools import partial
from inspect import isawaitable

import asyncpg
import psycopg
import pytest
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, scoped_session, sessionmaker

from tests.fencing import shops
from tests.fencing.shops import STOCK, new_engine
from ticketing.fencing import create_marks, fenced_transaction, fenced_transaction_async

ONE_CONNECTION = {"poolclass": None, "pool_size": 1, "max_overflow": 0}


@contextmanager
def open_sqlite(url, **options):
    with closing(sqlite3.connect(url.database, timeout=20, check_same_thread=False, **options)) as connection:
        yield connection, connection.execute


@contextmanager
def open_manual_django(url):
    with shops.open_django(url, autocommit=True) as (connection, execute):
        connection.set_autocommit(False)
        yield connection, execute


@contextmanager
def open_engine(url, driver=None):
    with new_engine(url, driver).connect() as connection:
        yield connection, connection.exec_driver_sql


@contextmanager
def pooled_engine(url, **options):
    engine = new_engine(url, **ONE_CONNECTION, **options)
    try:
        yield engine
    finally:
        engine.dispose()


@contextmanager
def open_session(url):
    with pooled_engine(url) as engine:
        scope = scoped_session(sessionmaker(binds={STOCK: engine}), lambda: "one scope")
        with scope():
            yield scope, lambda sql: scope.execute(text(sql), bind_arguments={"bind": engine})


@asynccontextmanager
async def open_async_psycopg(url, autocommit, pipeline=False):
    async with (
        await psycopg.AsyncConnection.connect(str(url), autocommit=autocommit) as connection,
        connection.pipeline() if pipeline else contextlib.nullcontext(),
    ):
        yield connection, connection.execute


@asynccontextmanager
async def open_async_engine(url, driver=None):
    async with new_engine(url, driver, create=create_async_engine).connect() as connection:
        yield connection, connection.exec_driver_sql


@asynccontextmanager
async def open_async_session(url, driver):
    async with async_sessions(url, driver) as sessions:
        scope = async_scoped_session(sessions, lambda: "one scope")
        async with scope():
            yield scope, lambda sql: scope.execute(text(sql))


@asynccontextmanager
async def async_sessions(url, driver="postgresql+psycopg", **options):
    engine = new_engine(url, driver, create=create_async_engine, connect_args=options, **ONE_CONNECTION)
    try:
        yield async_sessionmaker(engine)
    finally:
        await engine.dispose()


@asynccontextmanager
async def asyncpg_pool(url, **options):
    async with asyncpg.create_pool(str(url), min_size=1, max_size=1, **options) as pool:
        yield pool.acquire


@asynccontextmanager
async def async_psycopg_pool(url, **options):
    async with AsyncConnectionPool(str(url), min_size=1, kwargs=options, open=False) as pool:
        yield pool.connection


@contextmanager
def psycopg_pool(url, **options):
    with ConnectionPool(str(url), min_size=1, kwargs=options, open=False) as pool:
        yield pool.connection


@contextmanager
def engine_pool(url, **options):
    with pooled_engine(url, connect_args=options) as engine:
        yield engine.connect


POOLS = {
    "asyncpg-pool": asyncpg_pool,
    "psycopg-pool": psycopg_pool,
    "async-psycopg-pool": async_psycopg_pool,
    "engine-pool": engine_pool,
    "async-session-pool": async_sessions,
}
"""Each yields a `connect` function for a pool of one PostgreSQL connection."""


_PORTABLE = {
    "django": partial(shops.open_django, autocommit=True),
    "django-manual": open_manual_django,
    "sqlalchemy": open_engine,
    "session": open_session,
}
_SQLITE_MODES = {f"autocommit={on}": partial(open_sqlite, autocommit=on) for on in (True, False)}
OPENERS = {
    "sqlite": {
        **_PORTABLE,
        **_SQLITE_MODES,
        "sqlite3": open_sqlite,
        "no-isolation-level": partial(open_sqlite, isolation_level=None),
        "async-session": partial(open_async_session, driver="sqlite+aiosqlite"),
    },
    "postgresql": {
        **_PORTABLE,
        "psycopg": partial(shops.open_psycopg, autocommit=False),
        "psycopg-autocommit": partial(shops.open_psycopg, autocommit=True),
        "pipeline": partial(shops.open_psycopg, autocommit=True, pipeline=True),
        "psycopg2": partial(shops.open_psycopg2, autocommit=False),
        "psycopg2-autocommit": partial(shops.open_psycopg2, autocommit=True),
        "sqlalchemy-psycopg2": partial(open_engine, driver="postgresql+psycopg2"),
        "asyncpg": partial(shops.open_asyncpg, autocommit=True),
        "async-psycopg": partial(open_async_psycopg, autocommit=False),
        "async-pipeline": partial(open_async_psycopg, autocommit=True, pipeline=True),
        "async-sqlalchemy": open_async_engine,
        "async-session": partial(open_async_session, driver="postgresql+asyncpg"),
    },
    "mysql": {
        **_PORTABLE,
        "pymysql": partial(shops.open_pymysql, autocommit=False),
        "pymysql-autocommit": partial(shops.open_pymysql, autocommit=True),
        "async-session": partial(open_async_session, driver="mysql+aiomysql"),
    },
}
TILLS = [(database, driver) for database, drivers in OPENERS.items() for driver in drivers]


def on(*tills):
    """Run a test with the fixture `till` for each pair of a database and a driver."""
    cases = [pytest.param(till, marks=() if till[0] == "sqlite" else pytest.mark.slow) for till in tills]
    return pytest.mark.parametrize("till", cases, indirect=True, ids="-".join)


async def done(result):
    return await result if isawaitable(result) else result


async def enter(stack, manager):
    if hasattr(manager, "__aenter__"):
        return await stack.enter_async_context(manager)
    return stack.enter_context(manager)


def run_blocking(coroutine):
    with contextlib.suppress(StopIteration):
        coroutine.send(None)
        raise AssertionError("the coroutine suspended")


class Base(DeclarativeBase):
    pass


class Sale(Base):
    __tablename__ = "sold"
    seat: Mapped[int] = mapped_column(primary_key=True)


class Till:
    """Sells seats through one connection, and reads the committed sales through another."""

    def __init__(self, url, driver, openers=None):
        self.database, self.driver = url.get_backend_name(), driver
        self.open = partial((openers or OPENERS[self.database])[driver], url)
        self.engine = new_engine(url)
        with self.engine.begin() as connection:
            create_marks(connection)
            connection.exec_driver_sql("CREATE TABLE sold (seat INTEGER PRIMARY KEY)")

    def run(self, scenario):
        """Run a coroutine function while the connection is open."""

        async def run_async():
            async with self.open() as (self.connection, self._execute):
                await scenario()

        if self.driver.startswith("async"):
            return asyncio.run(run_async())
        with self.open() as (self.connection, self._execute):
            return run_blocking(scenario())

    @asynccontextmanager
    async def fenced(self, lock, **options):
        if self.driver.startswith("async"):
            async with fenced_transaction_async(lock, self.connection, **options) as ticket:
                yield ticket
        else:
            with fenced_transaction(lock, self.connection, **options) as ticket:
                yield ticket

    async def execute(self, sql):
        await done(self._execute(sql))

    async def sell(self, seat):
        await self.execute(f"INSERT INTO sold VALUES ({seat})")

    def outside(self, sql):
        """Run a statement on another connection, and return its first column."""
        with self.engine.begin() as connection:
            result = connection.execute(text(sql))
            return result.scalars().all() if result.returns_rows else None

    def sold(self):
        return self.outside("SELECT seat FROM sold ORDER BY seat")
