"""Fencing on asyncio database connections."""

from __future__ import annotations

from typing import Any

from ticketing.fencing.blocking import advance_mark, create_marks
from ticketing.fencing.drivers import is_a, libpq_in_transaction, pyformat, unsupported
from ticketing.fencing.marks import (
    POSTGRESQL,
    TABLE,
    Grant,
    advance_parameters,
    advance_statements,
    mark_keys,
    marks_schema,
    require_current,
    require_transaction,
)


async def create_marks_async(connection: Any, *, table: str = TABLE) -> None:
    """Like `create_marks`, for any connection that `advance_mark_async` accepts."""
    if _is_asyncpg(connection) or is_a(connection, "psycopg", "AsyncConnection"):
        await connection.execute(marks_schema(POSTGRESQL, table))
    else:
        await _sqlalchemy(connection).run_sync(create_marks, table=table)


async def advance_mark_async(connection: Any, key: str, token: int, *, table: str = TABLE) -> None:
    """Like `advance_mark`, with the same errors, for asyncio.

    Args:
        connection: An asyncpg connection, a psycopg `AsyncConnection`, or a SQLAlchemy `AsyncConnection`,
            `AsyncSession` or `async_scoped_session`.
        key: `ticket.key`.
        token: `ticket.token`.
        table: The marks table.

    """
    if _is_asyncpg(connection):
        execute = _execute_asyncpg
    elif is_a(connection, "psycopg", "AsyncConnection"):
        execute = _execute_psycopg
    else:
        await _sqlalchemy(connection).run_sync(advance_mark, key, token, table=table)
        return
    (statement,) = advance_statements(POSTGRESQL, table)
    require_current(
        key, token, await execute(connection, statement, advance_parameters(POSTGRESQL, key, token))
    )


async def advance_marks_async(connection: Any, ticket: Grant, *, table: str = TABLE) -> None:
    """Like `advance_marks`, for any connection that `advance_mark_async` accepts."""
    for key in mark_keys(ticket):
        await advance_mark_async(connection, key, ticket.token, table=table)


async def _execute_asyncpg(connection: Any, statement: str, parameters: dict[str, object]) -> Any:
    require_transaction(connection.is_in_transaction())
    statement = statement.replace(":key", "$1").replace(":token", "$2")
    return await connection.fetchrow(statement, parameters["key"], parameters["token"])


async def _execute_psycopg(connection: Any, statement: str, parameters: dict[str, object]) -> Any:
    from psycopg import AsyncCursor
    from psycopg.rows import tuple_row

    if connection.autocommit:
        if connection.pgconn.pipeline_status:
            async with connection.pipeline():  # Refresh the transaction status.
                pass
        require_transaction(libpq_in_transaction(connection))
    async with AsyncCursor(connection, row_factory=tuple_row) as cursor:
        await cursor.execute(pyformat(statement), parameters)
        return await cursor.fetchone()


def _is_asyncpg(connection: object) -> bool:
    return is_a(connection, "asyncpg", "Connection") or is_a(
        connection, "asyncpg.pool", "PoolConnectionProxy"
    )


def _sqlalchemy(connection: Any) -> Any:
    if is_a(connection, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        return connection()
    if is_a(connection, "sqlalchemy.ext.asyncio", "AsyncConnection", "AsyncSession"):
        return connection
    raise unsupported(
        connection, "asyncpg, psycopg or SQLAlchemy; for blocking connections and Django use advance_mark"
    )
