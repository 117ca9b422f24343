"""The same fenced transaction on every driver.

Each `open_*` function yields a connection and a function that runs SQL on it, and commits on success.
"""

import asyncio
import sqlite3
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, contextmanager, nullcontext
from functools import partial

import asyncpg
import django
import psycopg
import psycopg2.extras
import pymysql
from django import db
from django.conf import settings
from django.db import transaction
from psycopg.rows import dict_row
from sqlalchemy import MetaData, NullPool, Table, create_engine, text
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker

from ticketing.fencing import (
    advance_mark,
    advance_mark_async,
    check_mark,
    check_mark_async,
    create_marks,
    create_marks_async,
)

KEY = "stock/42"
STOCK = Table("stock", MetaData())


@contextmanager
def open_sqlite(url, autocommit, row_factory=None):
    options = {"isolation_level": None} if autocommit else {}
    with closing(sqlite3.connect(url.database, timeout=20, **options)) as connection, connection:
        connection.row_factory = row_factory
        yield connection, connection.execute


@contextmanager
def open_psycopg(url, autocommit, pipeline=False, **options):
    with (
        psycopg.connect(str(url), autocommit=autocommit, **options) as connection,
        connection.pipeline() if pipeline else nullcontext(),
    ):
        yield connection, connection.execute


@contextmanager
def open_psycopg2(url, autocommit):
    with closing(psycopg2.connect(str(url), cursor_factory=psycopg2.extras.RealDictCursor)) as connection:
        connection.autocommit = autocommit
        yield connection, connection.cursor().execute
        connection.commit()


@contextmanager
def open_pymysql(url, autocommit, begin=False, **options):
    options |= url.translate_connect_args(username="user")
    with pymysql.connect(
        autocommit=autocommit or begin, ssl_disabled=True, **url.query, **options
    ) as connection:
        if begin and not autocommit:
            connection.begin()
        yield connection, connection.cursor().execute
        connection.commit()


@contextmanager
def open_django(url, autocommit, proxy=True):
    if not settings.configured:
        settings.configure(LOGGING_CONFIG=None, TIME_ZONE=None)
        django.setup()
    if url.drivername != "mysql+mysqldb":
        pymysql.install_as_MySQLdb()
    options = {
        "ENGINE": "django.db.backends." + url.get_backend_name().replace("sqlite", "sqlite3"),
        "NAME": url.database,
        "USER": url.username,
        "HOST": url.host or "".join(url.query.values()),
        "PORT": url.port,
        "OPTIONS": _no_tls(url.drivername),
    }
    wrapper = db.connections["default"] = db.ConnectionHandler({"default": options})["default"]
    wrapper.force_debug_cursor = True  # As with DEBUG, which formats every query for the log.
    try:
        with nullcontext() if autocommit else transaction.atomic():
            yield db.connection if proxy else wrapper, lambda sql: wrapper.cursor().execute(sql)
    finally:
        wrapper.close()
        del db.connections["default"]


def _no_tls(driver):
    """PyMySQL would load the system's certificates for every connection."""
    return {"ssl_disabled": True} if "pymysql" in driver else {}


def new_engine(url, driver=None, autocommit=False, create=create_engine, **options):
    name = driver or url.drivername.replace("postgresql", "postgresql+psycopg")
    options = {"poolclass": NullPool, "connect_args": _no_tls(name)} | options
    return create(url.set(drivername=name), isolation_level="AUTOCOMMIT" if autocommit else None, **options)


@contextmanager
def open_engine(url, autocommit, driver=None):
    with new_engine(url, driver, autocommit).begin() as connection:
        yield connection, connection.exec_driver_sql


@contextmanager
def open_session(url, autocommit, scoped=False):
    engine = new_engine(url, autocommit=autocommit)
    scope = scoped_session(sessionmaker(engine) if scoped else sessionmaker(binds={STOCK: engine}))
    with scope() as session, session.begin():
        yield (
            scope if scoped else session,
            lambda sql: session.execute(text(sql), bind_arguments={"bind": engine}),
        )


@asynccontextmanager
async def open_asyncpg(url, autocommit):
    async with (
        asyncpg.create_pool(str(url), min_size=0, max_size=1) as pool,
        pool.acquire() as connection,
        nullcontext() if autocommit else connection.transaction(),
    ):
        yield connection, connection.execute


@asynccontextmanager
async def open_async_psycopg(url, autocommit, pipeline=False):
    async with (
        await psycopg.AsyncConnection.connect(str(url), autocommit=autocommit or pipeline) as connection,
        connection.pipeline() if pipeline else nullcontext(),
        connection.transaction() if pipeline and not autocommit else nullcontext(),
    ):
        await connection.execute("SELECT 1")
        yield connection, connection.execute


@asynccontextmanager
async def open_async_engine(url, autocommit, driver=None):
    async with new_engine(url, driver, autocommit, create_async_engine).begin() as connection:
        yield connection, connection.exec_driver_sql


@asynccontextmanager
async def open_async_session(url, autocommit, driver, scoped=True):
    engine = new_engine(url, driver, autocommit, create_async_engine)
    scope = async_scoped_session(async_sessionmaker(binds={STOCK: engine}), asyncio.current_task)
    bind = {"bind": engine.sync_engine}
    async with scope() as session, session.begin():
        yield scope if scoped else session, lambda sql: session.execute(text(sql), bind_arguments=bind)


_PORTABLE = {"django": open_django, "sqlalchemy": open_engine, "session-binds": open_session}
DRIVERS = {
    "sqlite": {
        **_PORTABLE,
        "sqlite3": open_sqlite,
        "dict-rows": partial(open_sqlite, row_factory=lambda cursor, row: dict(sqlite3.Row(cursor, row))),
        "scalar-rows": partial(open_sqlite, row_factory=lambda _, row: row[0]),
        "django-alias": partial(open_django, proxy=False),
        "scoped-session": partial(open_session, scoped=True),
        "async-scoped-session": partial(open_async_session, driver="sqlite+aiosqlite"),
    },
    "postgresql": {
        **_PORTABLE,
        "psycopg": open_psycopg,
        "raw-cursor": partial(open_psycopg, row_factory=dict_row, cursor_factory=psycopg.RawCursor),
        "pipeline": partial(open_psycopg, pipeline=True),
        "psycopg2": open_psycopg2,
        "sqlalchemy-psycopg2": partial(open_engine, driver="postgresql+psycopg2"),
        "asyncpg": open_asyncpg,
        "async-psycopg": open_async_psycopg,
        "async-pipeline": partial(open_async_psycopg, pipeline=True),
        "async-sqlalchemy": open_async_engine,
        "async-session": partial(open_async_session, driver="postgresql+asyncpg", scoped=False),
    },
    "mysql": {
        **_PORTABLE,
        "pymysql": open_pymysql,
        "explicit-begin": partial(open_pymysql, begin=True, cursorclass=pymysql.cursors.SSDictCursor),
        "async-scoped-session": partial(open_async_session, driver="mysql+aiomysql"),
    },
}
SHOPS = [(database, driver) for database, drivers in DRIVERS.items() for driver in drivers]


class BusinessError(Exception):
    """An application error that rolls back the transaction."""


class Shop:
    """A table of sales. Every call uses a new connection."""

    def __init__(self, url, driver):
        self._url = url
        self._open = partial(DRIVERS[url.get_backend_name()][driver], url)
        self._transact(
            False, (create_marks, create_marks_async), (), "CREATE TABLE stock (sold INTEGER)", lambda: None
        )

    def sell(self, token, key=KEY, fail=False, before_commit=lambda: None, autocommit=False, **options):
        """Advance the mark and record one sale. With `fail`, roll back."""

        def finish():
            if fail:
                raise BusinessError
            before_commit()

        self._transact(
            autocommit,
            (partial(advance_mark, **options), partial(advance_mark_async, **options)),
            (key, token),
            "INSERT INTO stock VALUES (1)",
            finish,
        )

    def read(self, token, before_commit=lambda: None, autocommit=False):
        """Run a reader's transaction."""
        self._transact(
            autocommit,
            (check_mark, check_mark_async),
            (KEY, token),
            "DELETE FROM stock WHERE 1 = 0",
            before_commit,
        )

    def sold(self):
        with new_engine(self._url).connect() as connection:
            return connection.scalar(text("SELECT count(*) FROM stock"))

    def _transact(self, autocommit, functions, arguments, sql, finish):
        blocking, awaitable = functions
        manager = self._open(autocommit)

        async def run():
            async with manager as (connection, execute):
                await awaitable(connection, *arguments)
                await execute(sql)
                finish()

        if isinstance(manager, AbstractAsyncContextManager):
            asyncio.run(run())
            return
        with manager as (connection, execute):
            blocking(connection, *arguments)
            execute(sql)
            finish()
