"""Fencing on asyncio database connections."""

from typing import Any

from ticketing.fencing.adapters import adapt_async
from ticketing.fencing.adapters._base import Options
from ticketing.fencing.marks import TABLE, Marks, TicketLike


async def create_marks_async(connection: Any, *, table: str = TABLE) -> None:
    """Like `create_marks`, for any connection that `advance_mark_async` accepts."""
    await adapt_async(connection, Options(table=table)).create_marks()


async def advance_mark_async(
    connection: Any,
    key: str,
    token: int,
    *,
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
) -> None:
    """Like `advance_mark`, with the same errors, for asyncio.

    Args:
        connection: An asyncpg connection, a psycopg `AsyncConnection`, or a SQLAlchemy `AsyncConnection`,
            `AsyncSession` or `async_scoped_session`.
        key: `ticket.key`.
        token: `ticket.token`.
        table: The marks table.
        idle_timeout: As for `advance_mark`.
        reread: As for `advance_mark`.

    """
    marks = Marks([key], token, table, idle_timeout, shared=False)
    await adapt_async(connection, Options(table=table, reread=reread)).join(marks)


async def check_mark_async(
    connection: Any,
    key: str,
    token: int,
    *,
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
) -> None:
    """Like `check_mark`, for any connection that `advance_mark_async` accepts."""
    marks = Marks([key], token, table, idle_timeout, shared=True)
    await adapt_async(connection, Options(table=table, reread=reread)).join(marks)


async def advance_marks_async(
    connection: Any,
    ticket: TicketLike,
    *,
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
) -> None:
    """Like `advance_marks`, for any connection that `advance_mark_async` accepts."""
    await adapt_async(connection, Options(table=table, reread=reread)).join(
        Marks.of(ticket, table, idle_timeout)
    )
