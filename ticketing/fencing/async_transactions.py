"""Begin, commit and roll back a transaction in each asyncio driver's own way."""

from __future__ import annotations

from typing import Any, Protocol

from ticketing.fencing.asynchronous import is_asyncpg, libpq_status_async, sqlalchemy_owner
from ticketing.fencing.drivers import LIBPQ_IDLE, LIBPQ_IN_TRANSACTION, is_a
from ticketing.fencing.transactions import SqlAlchemy, UnwindError, broken, require_idle


class AsyncTransaction(Protocol):
    """The asyncio form of `Transaction`, which describes these members."""

    @property
    def committed(self) -> bool:
        """Whether the database has confirmed the commit."""

    async def begin(self) -> None:
        """Begin the transaction."""

    async def watch(self) -> None:
        """Remember the transaction."""

    async def prepare(self) -> None:
        """Send pending writes, and check the transaction."""

    async def commit(self) -> None:
        """Commit the transaction."""

    async def roll_back(self) -> None:
        """Roll back, wherever another method failed."""


async def new_async_transaction(connection: Any, table: str) -> AsyncTransaction:
    """Return a transaction that has not begun. Raise `ValueError` if the connection is in one already."""
    if is_asyncpg(connection):
        require_idle(not connection.is_in_transaction())
        return _Asyncpg(connection)
    if is_a(connection, "psycopg", "AsyncConnection"):
        require_idle(connection.closed or await libpq_status_async(connection) == LIBPQ_IDLE)
        return _Psycopg(connection)
    owner = sqlalchemy_owner(connection)
    return _SqlAlchemy(owner, await owner.run_sync(SqlAlchemy, table))


class _Asyncpg:
    committed = False

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._open: Any = None

    async def begin(self) -> None:
        # Another task may have used the connection during the wait, and asyncpg would make a savepoint.
        require_idle(not self._connection.is_in_transaction())
        await (transaction := self._connection.transaction()).start()
        self._open = transaction

    async def watch(self) -> None:
        pass

    async def prepare(self) -> None:
        from asyncpg import InFailedSQLTransactionError

        try:
            await self._connection.execute("SELECT 1")  # asyncpg does not show that a transaction has failed
        except InFailedSQLTransactionError as error:
            raise broken() from error
        if not self._connection.is_in_transaction():
            raise broken()

    async def commit(self) -> None:
        transaction, self._open = self._open, None
        await transaction.commit()
        self.committed = True

    async def roll_back(self) -> None:
        transaction, self._open = self._open, None
        if transaction is not None:
            await transaction.rollback()


class _Psycopg:
    committed = False

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._block = connection.transaction()

    async def begin(self) -> None:
        require_idle(self._connection.closed or await libpq_status_async(self._connection) == LIBPQ_IDLE)
        await self._block.__aenter__()

    async def watch(self) -> None:
        pass

    async def prepare(self) -> None:
        if await libpq_status_async(self._connection) != LIBPQ_IN_TRANSACTION:
            raise broken()

    async def commit(self) -> None:
        await self._block.__aexit__(None, None, None)
        self.committed = True

    async def roll_back(self) -> None:
        await self._block.__aexit__(UnwindError, UnwindError(), None)


class _SqlAlchemy:
    def __init__(self, owner: Any, blocking: SqlAlchemy) -> None:
        self._owner, self._blocking = owner, blocking

    @property
    def committed(self) -> bool:
        return self._blocking.committed

    async def begin(self) -> None:
        await self._owner.run_sync(lambda _: self._blocking.begin())

    async def watch(self) -> None:
        await self._owner.run_sync(lambda _: self._blocking.watch())

    async def prepare(self) -> None:
        await self._owner.run_sync(lambda _: self._blocking.prepare())

    async def commit(self) -> None:
        await self._owner.run_sync(lambda _: self._blocking.commit())

    async def roll_back(self) -> None:
        await self._owner.run_sync(lambda _: self._blocking.roll_back())
