"""psycopg 3. Its own block refuses `commit()` inside it, and turns a nested block into a savepoint."""

from __future__ import annotations

from typing import Any

from ticketing.fencing.adapters._base import Adapter, AsyncPostgres
from ticketing.fencing.adapters.drivers import (
    LIBPQ_IDLE,
    LIBPQ_IN_TRANSACTION,
    libpq_status_async,
    pyformat,
    returns_row,
    run,
)
from ticketing.fencing.adapters.failures import (
    UnwindError,
    broken,
    require_idle,
)
from ticketing.fencing.marks import (
    POSTGRESQL,
    require_transaction,
)


class Psycopg(Adapter):
    dialect = POSTGRESQL

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._block = connection.transaction()
        self._nested = False

    def execute(self, statement: str, parameters: dict[str, object]) -> Any:
        from psycopg import Cursor
        from psycopg.rows import tuple_row

        return run(Cursor(self.connection, row_factory=tuple_row), statement, parameters)

    def begin(self) -> None:
        # Another thread or a callback may have begun a transaction during the wait. A savepoint would commit nothing.
        self._nested = bool(self._block.__enter__().savepoint_name)
        require_idle(not self._nested)

    def commit(self) -> None:
        self._block.__exit__(None, None, None)
        self.committed = True

    def abort(self) -> None:
        self._block.__exit__(UnwindError, UnwindError(), None)
        if not (self._nested or self.driver.closed):
            self.driver.rollback()


class AsyncPsycopg(AsyncPostgres):
    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._block = connection.transaction()

    async def execute(self, statement: str, parameters: dict[str, object]) -> Any:
        from psycopg import AsyncCursor
        from psycopg.rows import tuple_row

        if self.connection.autocommit:
            require_transaction(await libpq_status_async(self.connection) != LIBPQ_IDLE)
        async with AsyncCursor(self.connection, row_factory=tuple_row) as cursor:
            await cursor.execute(pyformat(statement), parameters)
            return await cursor.fetchone() if returns_row(statement) else None

    async def require_idle(self) -> None:
        require_idle(self.connection.closed or await libpq_status_async(self.connection) == LIBPQ_IDLE)

    async def begin(self) -> None:
        require_idle(self.connection.closed or await libpq_status_async(self.connection) == LIBPQ_IDLE)
        await self._block.__aenter__()

    async def prepare(self) -> None:
        if await libpq_status_async(self.connection) != LIBPQ_IN_TRANSACTION:
            raise broken()

    async def commit(self) -> None:
        await self._block.__aexit__(None, None, None)
        self.committed = True

    async def abort(self) -> None:
        await self._block.__aexit__(UnwindError, UnwindError(), None)
