"""Fencing on asyncio database connections."""

from __future__ import annotations

from typing import Any

from ticketing.fencing.blocking import create_marks, fence
from ticketing.fencing.drivers import LIBPQ_IDLE, is_a, pyformat, returns_row, unsupported
from ticketing.fencing.marks import (
    POSTGRESQL,
    TABLE,
    TicketLike,
    idle_statements,
    is_reader,
    mark_keys,
    mark_parameters,
    mark_statements,
    marks_schema,
    require_current,
    require_transaction,
)


async def create_marks_async(connection: Any, *, table: str = TABLE) -> None:
    """Like `create_marks`, for any connection that `advance_mark_async` accepts."""
    if is_asyncpg(connection) or is_a(connection, "psycopg", "AsyncConnection"):
        await connection.execute(marks_schema(POSTGRESQL, table))
    else:
        await sqlalchemy_owner(connection).run_sync(create_marks, table=table)


async def advance_mark_async(
    connection: Any, key: str, token: int, *, table: str = TABLE, idle_timeout: float | None = None
) -> None:
    """Like `advance_mark`, with the same errors, for asyncio.

    Args:
        connection: An asyncpg connection, a psycopg `AsyncConnection`, or a SQLAlchemy `AsyncConnection`,
            `AsyncSession` or `async_scoped_session`.
        key: `ticket.key`.
        token: `ticket.token`.
        table: The marks table.
        idle_timeout: As for `advance_mark`.

    """
    await _fence(connection, [key], token, table, idle_timeout, shared=False)


async def check_mark_async(
    connection: Any, key: str, token: int, *, table: str = TABLE, idle_timeout: float | None = None
) -> None:
    """Like `check_mark`, for any connection that `advance_mark_async` accepts."""
    await _fence(connection, [key], token, table, idle_timeout, shared=True)


async def advance_marks_async(
    connection: Any, ticket: TicketLike, *, table: str = TABLE, idle_timeout: float | None = None
) -> None:
    """Like `advance_marks`, for any connection that `advance_mark_async` accepts."""
    await _fence(connection, mark_keys(ticket), ticket.token, table, idle_timeout, shared=is_reader(ticket))


async def _fence(
    connection: Any, keys: list[str], token: int, table: str, idle_timeout: float | None, *, shared: bool
) -> None:
    if is_asyncpg(connection):
        execute = _execute_asyncpg
    elif is_a(connection, "psycopg", "AsyncConnection"):
        execute = _execute_psycopg
    else:
        await sqlalchemy_owner(connection).run_sync(fence, keys, token, table, idle_timeout, shared=shared)
        return
    statements = mark_statements(POSTGRESQL, table, shared=shared)
    for statement in idle_statements(POSTGRESQL, idle_timeout):
        await execute(connection, statement, {})
    for key in keys:
        parameters = mark_parameters(POSTGRESQL, key, token)
        rows = [await execute(connection, statement, parameters) for statement in statements]
        require_current(key, token, rows[-1], raised=not shared)


async def _execute_asyncpg(connection: Any, statement: str, parameters: dict[str, object]) -> Any:
    require_transaction(connection.is_in_transaction())
    values = [parameters[name] for name in ("key", "token") if f":{name}" in statement]
    return await connection.fetchrow(statement.replace(":key", "$1").replace(":token", "$2"), *values)


async def _execute_psycopg(connection: Any, statement: str, parameters: dict[str, object]) -> Any:
    from psycopg import AsyncCursor
    from psycopg.rows import tuple_row

    if connection.autocommit:
        require_transaction(await libpq_status_async(connection) != LIBPQ_IDLE)
    async with AsyncCursor(connection, row_factory=tuple_row) as cursor:
        await cursor.execute(pyformat(statement), parameters)
        return await cursor.fetchone() if returns_row(statement) else None


async def libpq_status_async(connection: Any) -> int:
    """Like `libpq_status`, for a psycopg `AsyncConnection`."""
    if connection.pgconn.pipeline_status:
        async with connection.pipeline():
            pass
    return int(connection.info.transaction_status)


def is_asyncpg(connection: object) -> bool:
    """Whether this is an asyncpg connection, perhaps from a pool."""
    return is_a(connection, "asyncpg", "Connection") or is_a(
        connection, "asyncpg.pool", "PoolConnectionProxy"
    )


def sqlalchemy_owner(connection: Any) -> Any:
    """Return the `AsyncConnection` or `AsyncSession`, or raise `TypeError` for any other object."""
    if is_a(connection, "sqlalchemy.ext.asyncio", "async_scoped_session"):
        return connection()
    if is_a(connection, "sqlalchemy.ext.asyncio", "AsyncConnection", "AsyncSession"):
        return connection
    raise unsupported(
        connection,
        "asyncpg, psycopg or SQLAlchemy; for blocking connections and Django use advance_mark"
        " or fenced_transaction",
    )
