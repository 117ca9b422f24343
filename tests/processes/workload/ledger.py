"""Fenced database writes, and the check of the database at the end of a run.

One transaction advances the key's fencing mark, increments its `stock` row and logs itself in `writes`. The log's
serial number is drawn while the mark is locked, so it gives the commit order for each key.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import psycopg

from tests.support.postgres import DATABASE, USER, Postgres
from ticketing.fencing import advance_mark_async, create_marks

CONNECTIONS = 3
"""Per client process."""
_SCHEMA = """
CREATE TABLE stock (key text COLLATE "C" PRIMARY KEY, sold bigint NOT NULL, token bigint NOT NULL);
CREATE TABLE writes (number bigserial PRIMARY KEY, key text COLLATE "C" NOT NULL, token bigint NOT NULL,
                     program text NOT NULL, sold bigint NOT NULL);
"""


class Write(NamedTuple):
    """One row of `writes`."""

    key: str
    token: int
    program: str
    sold: int


def access(postgres: Postgres) -> str:
    """Return the connection string."""
    return f"host={postgres.folder} dbname={DATABASE} user={USER}"


def prepare(dsn: str) -> None:
    """Create the tables."""
    with psycopg.connect(dsn) as connection:
        create_marks(connection)
        connection.execute(_SCHEMA)


async def sell(
    connection: psycopg.AsyncConnection[Any], keys: Iterable[str], token: int, program: str
) -> None:
    """Write to all keys in one fenced transaction. Raises `StaleTokenError` if a later holder has written."""
    async with connection.transaction():
        for key in sorted(keys):
            await advance_mark_async(connection, key, token)
            found = await connection.execute("SELECT sold FROM stock WHERE key = %s", (key,))
            row = await found.fetchone()
            sold = 1 if row is None else row[0] + 1
            if row is None:
                await connection.execute("INSERT INTO stock VALUES (%s, %s, %s)", (key, sold, token))
            else:
                await connection.execute(
                    "UPDATE stock SET sold = %s, token = %s WHERE key = %s", (sold, token, key)
                )
            await connection.execute(
                "INSERT INTO writes (key, token, program, sold) VALUES (%s, %s, %s, %s)",
                (key, token, program, sold),
            )


@contextlib.asynccontextmanager
async def seller(dsn: str, program: str) -> AsyncIterator[Callable[[Iterable[str], int], Awaitable[None]]]:
    """Yield a function that calls `sell` with keys and a fencing token on a pooled connection."""
    idle: asyncio.Queue[psycopg.AsyncConnection[Any]] = asyncio.Queue()

    async def pooled(keys: Iterable[str], token: int) -> None:
        connection = await idle.get()
        try:
            await sell(connection, keys, token, program)
        finally:
            idle.put_nowait(connection)

    async with contextlib.AsyncExitStack() as stack:
        for _ in range(CONNECTIONS):
            connection = await psycopg.AsyncConnection.connect(dsn, autocommit=True)
            idle.put_nowait(await stack.enter_async_context(connection))
        yield pooled


class Contents(NamedTuple):
    """The contents of all tables."""

    writes: list[Write]
    stock: dict[str, int]
    marks: dict[str, int]


def read(dsn: str) -> Contents:
    """Read the database after all writers have stopped."""
    with psycopg.connect(dsn) as connection:
        rows = connection.execute("SELECT key, token, program, sold FROM writes ORDER BY number").fetchall()
        stock = connection.execute("SELECT key, sold FROM stock").fetchall()
        marks = connection.execute("SELECT key, token FROM ticketing_marks").fetchall()
    return Contents([Write(*row) for row in rows], dict(stock), dict(marks))


def keep(contents: Contents, file: Path) -> None:
    """Save the contents for later inspection."""
    file.write_bytes(msgspec.json.encode(contents))


def violations(contents: Contents, owners: Mapping[tuple[int, str], str]) -> list[str]:
    """Return all fencing violations. `owners` maps each fencing token and key to the client that received it."""
    return [*_check_order(contents.writes), *_check_owners(contents.writes, owners), *_check_totals(contents)]


def _check_order(writes: Iterable[Write]) -> Iterable[str]:
    """For each key, fencing tokens never decrease and no update is lost."""
    last: dict[str, Write] = {}
    for write in writes:
        former = last.get(write.key)
        if former is not None and write.token < former.token:
            yield f"writes of one key went backwards: {former}, then {write}"
        if write.sold != (1 if former is None else former.sold + 1):
            yield f"a write was lost: {former}, then {write}"
        last[write.key] = write


def _check_owners(writes: Iterable[Write], owners: Mapping[tuple[int, str], str]) -> Iterable[str]:
    for write in writes:
        if (owner := owners.get((write.token, write.key))) != write.program:
            yield f"{write} used a grant that went to {owner}"


def _check_totals(contents: Contents) -> Iterable[str]:
    highest: dict[str, int] = {}
    count: dict[str, int] = {}
    for write in contents.writes:
        highest[write.key] = max(write.token, highest.get(write.key, 0))
        count[write.key] = count.get(write.key, 0) + 1
    if highest != contents.marks:
        yield f"marks are not the highest tokens that wrote: {highest} and {contents.marks}"
    if count != contents.stock:
        yield f"the stock is not the number of writes: {count} and {contents.stock}"
