"""Helpers for a driver's own connection, which may lie under Django or SQLAlchemy."""

import inspect
import re
import sys
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from enum import IntEnum
from traceback import walk_tb
from typing import Any

lazy import psycopg

from ticketing.fencing.adapters.failures import is_from_signal_handler
from ticketing.fencing.marks import DIALECTS
from ticketing.fencing.postgresql import WITNESS

_CANCEL_S = 5.0
"""How long an interrupted query has to end before its connection is closed."""

_STAY_IN_STEP = (("psycopg", "Connection"), ("psycopg2.extensions", "connection"), ("sqlite3", "Connection"))
"""These drivers and mysqlclient keep track of a response which an interrupted call has not read."""

_WITHOUT_IO = ("cursor", "escape", "escape_string", "literal", "get_autocommit", "get_server_info")
"""The usual methods in which a connection does not talk to the server."""


class Status(IntEnum):
    """The status of PostgreSQL's transaction, as libpq numbers it."""

    IDLE = 0
    ACTIVE = 1
    IN_TRANSACTION = 2
    CLOSED = 4


def is_a(value: object, module: str, *classes: str) -> bool:
    """Like `isinstance`, but without importing the module."""
    kinds = tuple(getattr(sys.modules.get(module), name, ()) for name in classes)
    # A tracer's proxy reports the wrapped `__class__`, which asyncpg's own instance check ignores.
    return isinstance(value, kinds) or issubclass(value.__class__, kinds)


def libpq_status(connection: Any) -> int | None:
    """Return the `Status` of a psycopg or psycopg2 connection, and None for another driver."""
    if is_a(connection, "psycopg", "Connection") and connection.pgconn.pipeline_status:
        # libpq updates the transaction status only at a sync point, which a nested pipeline sends.
        with connection.pipeline():
            pass
    return connection.info.transaction_status if hasattr(connection, "info") else None


def psycopg2_has_begun(connection: Any) -> bool:
    """Whether this is a connection of psycopg2 that takes a transaction for open."""
    module = "psycopg2.extensions"
    return is_a(connection, module, "connection") and connection.status == sys.modules[module].STATUS_BEGIN


def witness(connection: Any) -> object:
    """Return the value of `WITNESS` that the server has last reported, or None. This sends nothing."""
    if hasattr(connection, "info"):
        return connection.info.parameter_status(WITNESS)
    return getattr(connection.get_settings(), WITNESS, None) if hasattr(connection, "get_settings") else None


def pyformat(statement: str) -> str:
    """Convert `:name` placeholders to `%(name)s`."""
    return re.sub(r":(\w+)", r"%(\1)s", statement)


def returns_row(statement: str) -> bool:
    """Whether a statement has a result. In a pipeline, a cursor's `description` is unset until the row is fetched."""
    return statement.startswith("SELECT") or " FOR SELECT " in statement or " RETURNING " in statement


def dialect_named(name: str) -> str:
    """Return the dialect for a framework's name of a database, or raise `TypeError`."""
    if name not in DIALECTS:
        raise TypeError(f"fencing does not support {name}; it supports {', '.join(DIALECTS)}")
    return DIALECTS[name]


def refuse_hidden_reconnects(connection: Any) -> None:
    """Raise `TypeError` for a MySQL connection that can reconnect inside C code, where the block cannot step in.

    The new session autocommits, so the body's later writes would be stored without a mark.
    """
    if getattr(connection, "auto_reconnect", None) is True:  # MariaDB Connector/Python 1
        why, advice = (
            "reconnects by itself",
            "open it without reconnect=True, and use pool_pre_ping=True instead",
        )
    elif is_a(connection, "pyodbc", "Connection"):
        why, advice = "uses ODBC, which can reconnect by itself", "use PyMySQL or mysqlclient"
    else:
        return
    raise TypeError(
        f"cannot begin a fenced transaction: the connection {why}, and would then store writes without a mark; {advice}"
    )


def run(cursor: Any, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
    """Run a statement on a new cursor, close that, and return the rows."""
    with cursor:
        cursor.execute(pyformat(statement), parameters or None)
        return cursor.fetchall() if returns_row(statement) else ()


def run_plain(connection: Any, statement: str) -> Sequence[Any]:
    """Run a statement without parameters past an ORM, which may refuse it or begin a transaction for it."""
    with closing(connection.cursor()) as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if returns_row(statement) else ()


def stop_query(connection: Any, handled: BaseException | None) -> None:
    """End the query, if any, that the current exception has left unfinished. This may close the connection.

    `handled` is the exception that the application was already handling when the block began.
    """
    if is_a(connection, "psycopg", "Connection") and connection.pgconn.transaction_status == Status.ACTIVE:
        # A pipeline's queue is no unfinished query. A cancel would hit whichever of its statements runs just then.
        if not connection.pgconn.pipeline_status or _interruptions(handled):
            _cancel(connection)
    elif (
        connection is not None
        and not _stays_in_step(connection)
        and _may_owe_a_response(getattr(connection, "__wrapped__", connection), handled)
    ):
        close_driver(connection)  # Each later query could get its predecessor's response.


def close_driver(connection: Any) -> None:
    """Close a connection that may be broken or closed already, and let its owner close it again.

    The `close` of PyMySQL and mysqlclient raises at a second call, which Django or a `with` statement will make.
    """
    with suppress(Exception):
        close = connection.close
        getattr(connection, "_force_close", close)()
        # A subclass or a proxy keeps its own `close`, which may return the connection to a pool.
        if _is_mysqlclient(connection) and inspect.isbuiltin(close):
            driver: Any = close.__self__
            driver.close = lambda: close() if driver.open else None


def _is_mysqlclient(connection: Any) -> bool:
    # PyMySQL can take mysqlclient's name, but lacks this method.
    return is_a(connection, "MySQLdb.connections", "Connection") and hasattr(connection, "store_result")


def _stays_in_step(connection: Any) -> bool:
    if _is_mysqlclient(connection):
        return True
    # A list, because Python discards a signal's exception while it closes an unfinished generator.
    return bool([known for known in _STAY_IN_STEP if is_a(connection, *known)])


def _interruptions(handled: BaseException | None) -> list[BaseException]:
    """Return the interruptions, such as a signal handler's exception, among the current exception and its contexts."""
    error, found = sys.exception(), []
    while error is not None and error is not handled:
        if not isinstance(error, Exception) or is_from_signal_handler(error):
            found.append(error)
        error = error.__context__
    return found


def _may_owe_a_response(connection: Any, handled: BaseException | None) -> bool:
    """Whether a signal has interrupted one of the connection's methods, perhaps between a request and its response."""
    for error in _interruptions(handled):
        for frame, _ in walk_tb(error.__traceback__):
            if frame.f_code.co_name not in _WITHOUT_IO and frame.f_locals.get("self") is connection:
                return True
    return False


def _cancel(connection: Any) -> None:
    """Cancel a running query, during which psycopg would refuse a rollback.

    psycopg does this itself only for Ctrl-C. If the query does not end, this closes the connection.
    """
    libpq, deadline = connection.pgconn, time.monotonic() + _CANCEL_S
    with suppress(psycopg.Error):
        connection.cancel_safe(timeout=_CANCEL_S)
        if libpq.pipeline_status:
            return  # The pipeline reads its own results.
        while time.monotonic() < deadline:
            libpq.consume_input()
            if libpq.is_busy():
                time.sleep(0.005)
            elif libpq.get_result() is None:
                return
    libpq.finish()
