"""One adapter for each driver, and the one place that recognizes a connection.

A driver is used only if the application has already imported it, so none is a dependency.
"""

from typing import Any, cast

from ticketing.fencing.adapters._asyncpg import Asyncpg
from ticketing.fencing.adapters._base import Adapter, Options
from ticketing.fencing.adapters._django import Django
from ticketing.fencing.adapters._mysql import MySql
from ticketing.fencing.adapters._psycopg import AsyncPsycopg, Psycopg
from ticketing.fencing.adapters._psycopg2 import Psycopg2
from ticketing.fencing.adapters._sqlalchemy import AsyncSqlAlchemy, SqlAlchemy
from ticketing.fencing.adapters._sqlite import Sqlite
from ticketing.fencing.adapters.drivers import is_a

_POOLS = (
    ("asyncpg", "Pool", "fenced_transaction_async(lock, connect=pool.acquire)"),
    ("psycopg_pool", "ConnectionPool", "fenced_transaction(lock, connect=pool.connection)"),
    ("psycopg_pool", "AsyncConnectionPool", "fenced_transaction_async(lock, connect=pool.connection)"),
    ("sqlalchemy", "Engine", "fenced_transaction(lock, connect=engine.connect)"),
    ("sqlalchemy.orm", "sessionmaker", "fenced_transaction(lock, connect=Session)"),
    ("sqlalchemy.ext.asyncio", "AsyncEngine", "fenced_transaction_async(lock, connect=engine.connect)"),
    ("sqlalchemy.ext.asyncio", "async_sessionmaker", "fenced_transaction_async(lock, connect=Session)"),
)


def adapt(connection: Any, options: Options) -> Adapter:
    """Return the adapter for a blocking connection or session, or raise `TypeError`."""
    if is_a(connection, "sqlite3", "Connection"):
        return Sqlite(connection, options)
    if is_a(connection, "psycopg", "Connection"):
        return Psycopg(connection, options)
    if is_a(connection, "psycopg2.extensions", "connection"):
        return Psycopg2(connection, options)
    for package in ("pymysql", "MySQLdb"):
        if is_a(connection, f"{package}.connections", "Connection"):
            return MySql(connection, options, package)
    if is_django(connection):
        return Django(connection, options)
    if is_a(connection, "sqlalchemy.orm", "scoped_session"):
        connection = connection()
    if is_a(connection, "sqlalchemy.orm", "Session") or is_a(connection, "sqlalchemy", "Connection"):
        return SqlAlchemy(connection, options)
    raise _unsupported(
        connection,
        "sqlite3, psycopg, PyMySQL, mysqlclient, Django or SQLAlchemy; for asyncio use advance_mark_async"
        " or fenced_transaction_async",
    )


def adapt_async(connection: Any, options: Options) -> Adapter:
    """Return the adapter for an asyncio connection or session, or raise `TypeError`."""
    if is_a(connection, "asyncpg", "Connection") or is_a(connection, "asyncpg.pool", "PoolConnectionProxy"):
        return Asyncpg(connection, options)
    if is_a(connection, "psycopg", "AsyncConnection"):
        return AsyncPsycopg(connection, options)
    if is_a(connection, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        connection = connection()
    if is_a(connection, "sqlalchemy.ext.asyncio", "AsyncConnection", "AsyncSession"):
        return cast("Adapter", AsyncSqlAlchemy(connection, options))
    raise _unsupported(
        connection,
        "asyncpg, psycopg or SQLAlchemy; for blocking connections and Django use advance_mark"
        " or fenced_transaction",
    )


def is_django(connection: object) -> bool:
    """Whether this is `django.db.connection` or an item of `django.db.connections`."""
    proxy = is_a(connection, "django.utils.connection", "ConnectionProxy") and hasattr(connection, "vendor")
    return proxy or is_a(connection, "django.db.backends.base.base", "BaseDatabaseWrapper")


def _unsupported(connection: object, supported: str) -> TypeError:
    """Return the error for an object that is not a supported connection."""
    kind = f"{type(connection).__module__}.{type(connection).__qualname__}"
    for module, name, call in _POOLS:
        if is_a(connection, module, name):
            return TypeError(
                f"cannot use {kind} for fencing: it is not a single connection; pass your transaction's connection"
                f" or session, or let the block open one with `{call} as (db, ticket)`"
            )
    return TypeError(
        f"cannot use {kind} for fencing; pass your transaction's connection or session from {supported}"
    )
