"""One interface over the supported blocking database connections.

A driver is used only if the application has already imported it, so none is a dependency.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any, NamedTuple

from ticketing.fencing.marks import DIALECTS, MYSQL, POSTGRESQL, SQLITE

LIBPQ_IDLE = 0
LIBPQ_IN_TRANSACTION = 2


class Database(NamedTuple):
    """An application's connection, adapted for fencing."""

    dialect: str
    execute: Callable[[str, dict[str, object]], Any]
    """Runs SQL with `:name` placeholders and returns the first row as a sequence, or None."""
    driver: Any
    """The underlying connection, which knows the real transaction state."""

    def in_transaction(self) -> bool:
        """Whether the next write will be part of a transaction that outlasts it. MySQL needs a probe instead."""
        autocommit = getattr(self.driver, "autocommit", None)
        if self.dialect == SQLITE:
            # Since Python 3.12, a boolean `autocommit` overrides `isolation_level`.
            if not isinstance(autocommit, bool):
                autocommit = self.driver.isolation_level is None
            return self.driver.in_transaction or not autocommit
        if autocommit is not True:
            return True
        return hasattr(self.driver, "info") and libpq_status(self.driver) != LIBPQ_IDLE


def adapt(connection: Any, table: str) -> Database:
    """Adapt a connection or session, or raise `TypeError`. Cursors ignore the application's row factory."""
    if is_a(connection, "sqlite3", "Connection"):
        return Database(SQLITE, partial(_execute_sqlite, connection), connection)
    if is_a(connection, "psycopg", "Connection"):
        from psycopg import Cursor
        from psycopg.rows import tuple_row

        return _dbapi(POSTGRESQL, partial(Cursor, connection, row_factory=tuple_row), connection)
    if is_a(connection, "psycopg2.extensions", "connection"):
        plain = sys.modules["psycopg2.extensions"].cursor
        return _dbapi(POSTGRESQL, partial(connection.cursor, cursor_factory=plain), connection)
    for package in ("pymysql", "MySQLdb"):
        if is_a(connection, f"{package}.connections", "Connection"):
            plain = sys.modules[f"{package}.cursors"].Cursor
            return _dbapi(MYSQL, partial(connection.cursor, plain), connection)
    if is_django(connection):
        dialect = _dialect(connection.vendor)
        connection.ensure_connection()
        # Django's cursor translates errors and refuses to run in a broken `atomic` block.
        return _dbapi(dialect, connection.cursor, connection.connection)
    if is_a(connection, "sqlalchemy.orm", "scoped_session"):
        connection = connection()
    if is_a(connection, "sqlalchemy.orm", "Session"):
        connection = session_connection(connection, table)
    if is_a(connection, "sqlalchemy", "Connection"):
        return _sqlalchemy(connection)
    raise unsupported(
        connection,
        "sqlite3, psycopg, PyMySQL, mysqlclient, Django or SQLAlchemy; for asyncio use advance_mark_async"
        " or fenced_transaction_async",
    )


def is_a(value: object, module: str, *classes: str) -> bool:
    """Like `isinstance`, but without importing the module."""
    return isinstance(value, tuple(getattr(sys.modules.get(module), name, ()) for name in classes))


def is_django(connection: object) -> bool:
    """Whether this is `django.db.connection` or an item of `django.db.connections`."""
    proxy = is_a(connection, "django.utils.connection", "ConnectionProxy") and hasattr(connection, "vendor")
    return proxy or is_a(connection, "django.db.backends.base.base", "BaseDatabaseWrapper")


def libpq_status(connection: Any) -> int:
    """Return the transaction status of a psycopg or psycopg2 connection."""
    if is_a(connection, "psycopg", "Connection") and connection.pgconn.pipeline_status:
        # libpq updates the transaction status only at a sync point, which a nested pipeline sends.
        with connection.pipeline():
            pass
    return int(connection.info.transaction_status)


def pyformat(statement: str) -> str:
    """Convert `:name` placeholders to `%(name)s`."""
    return re.sub(r":(\w+)", r"%(\1)s", statement)


def returns_row(statement: str) -> bool:
    """Whether a statement has a result. In a pipeline, a cursor's `description` is unset until the row is fetched."""
    return statement.startswith("SELECT") or " FOR SELECT " in statement or " RETURNING " in statement


def unsupported(connection: object, supported: str) -> TypeError:
    """Return the error for an object that is not a supported connection."""
    kind = f"{type(connection).__module__}.{type(connection).__qualname__}"
    return TypeError(
        f"cannot use {kind} for fencing; pass your transaction's connection or session from {supported}"
    )


def _dialect(name: str) -> str:
    if name not in DIALECTS:
        raise TypeError(f"fencing does not support {name}; it supports {', '.join(DIALECTS)}")
    return DIALECTS[name]


def _execute_sqlite(connection: Any, statement: str, parameters: dict[str, object]) -> Any:
    with closing(connection.cursor()) as cursor:
        cursor.row_factory = None
        return cursor.execute(statement, parameters).fetchone()


def _dbapi(dialect: str, new_cursor: Callable[[], Any], driver: Any) -> Database:
    def execute(statement: str, parameters: dict[str, object]) -> Any:
        with new_cursor() as cursor:
            cursor.execute(pyformat(statement), parameters or None)
            return cursor.fetchone() if returns_row(statement) else None

    return Database(dialect, execute, driver)


def _sqlalchemy(connection: Any) -> Database:
    from sqlalchemy import BigInteger, bindparam, text

    def execute(statement: str, parameters: dict[str, object]) -> Any:
        types = [bindparam("token", type_=BigInteger)] if ":token" in statement else []
        result = connection.execute(text(statement).bindparams(*types), parameters)
        return result.first() if result.returns_rows else None

    dialect = _dialect(connection.dialect.name)
    if not connection.in_transaction():
        connection.begin()  # The first statement would do this, and a "begin" listener may send BEGIN.
    pooled = connection.connection
    # SQLAlchemy's asyncio adapter hides aiosqlite's transaction state, but it implements autocommit for asyncpg.
    return Database(
        dialect, execute, pooled.driver_connection if dialect == SQLITE else pooled.dbapi_connection
    )


def session_connection(session: Any, table: str) -> Any:
    """Use the session's default bind, else the marks table's bind, else the only engine in `binds`."""
    from sqlalchemy.exc import UnboundExecutionError

    try:
        return session.connection()
    except UnboundExecutionError:
        # SQLAlchemy 2.0 has no public `binds`.
        binds = getattr(session, "binds", None) or getattr(session, "_Session__binds", None)
        if not binds:
            raise
    engines = {engine for target, engine in binds.items() if getattr(target, "fullname", None) == table}
    engine, *others = engines or set(binds.values())
    if others:
        # A mark in another database would commit separately from the write.
        raise ValueError(
            "cannot choose a database for the mark: the session is bound to several;"
            ' pass session.connection(bind_arguments={"mapper": YourModel})'
        )
    return session.connection(bind_arguments={"bind": engine})
