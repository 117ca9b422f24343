"""Helpers for a driver's own connection, which may lie under Django or SQLAlchemy."""

from __future__ import annotations

import re
import sys
from typing import Any

from ticketing.fencing.marks import (
    DIALECTS,
)

LIBPQ_IDLE = 0
LIBPQ_IN_TRANSACTION = 2


def is_a(value: object, module: str, *classes: str) -> bool:
    """Like `isinstance`, but without importing the module."""
    return isinstance(value, tuple(getattr(sys.modules.get(module), name, ()) for name in classes))


def libpq_status(connection: Any) -> int:
    """Return the transaction status of a psycopg or psycopg2 connection."""
    if is_a(connection, "psycopg", "Connection") and connection.pgconn.pipeline_status:
        # libpq updates the transaction status only at a sync point, which a nested pipeline sends.
        with connection.pipeline():
            pass
    return int(connection.info.transaction_status)


async def libpq_status_async(connection: Any) -> int:
    """Like `libpq_status`, for a psycopg `AsyncConnection`."""
    if connection.pgconn.pipeline_status:
        async with connection.pipeline():
            pass
    return int(connection.info.transaction_status)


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


def run(cursor: Any, statement: str, parameters: dict[str, object]) -> Any:
    """Run a statement on a new cursor, close that, and return the first row or None."""
    with cursor:
        cursor.execute(pyformat(statement), parameters or None)
        return cursor.fetchone() if returns_row(statement) else None
