"""psycopg 3. The marks travel with BEGIN, except in a pipeline, which accepts no script.

psycopg has no public way to add to its BEGIN. `_OwnBlock` therefore sets the private state that `transaction()` sets,
so that `commit()` in the body is refused and a nested block is a savepoint. Without that state, the adapters use
`transaction()` itself, as they do in a pipeline.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Any

from ticketing.fencing.adapters._postgres import AsyncPostgres, Postgres
from ticketing.fencing.adapters.drivers import (
    LIBPQ_IDLE,
    LIBPQ_IN_TRANSACTION,
    libpq_status_async,
    pyformat,
    run,
    stop_query,
)
from ticketing.fencing.adapters.failures import UnwindError, broken, require_idle
from ticketing.fencing.marks import Marks, require_transaction
from ticketing.fencing.shield import Shield


def _takes_script(connection: Any) -> bool:
    known = all(
        hasattr(connection, name) for name in ("_autocommit", "_num_transactions", "_get_tx_start_command")
    )
    return known and not connection.closed and not connection.pgconn.pipeline_status


def _last_tag(cursor: Any) -> str:
    while cursor.nextset():
        pass
    return str(cursor.statusmessage)


class _OwnBlock:
    """The state of a connection inside a transaction block whose BEGIN the adapter sends."""

    def __init__(self, connection: Any) -> None:
        self._connection, self._autocommit = connection, connection.autocommit

    def enter(self) -> str:
        """Keep psycopg from sending BEGIN, and return that statement with the connection's options."""
        self._connection._autocommit, self._connection._num_transactions = True, 1
        return f"{self._connection._get_tx_start_command().decode()}; "

    def begun(self) -> None:
        self._connection._autocommit = self._autocommit

    def leave(self) -> None:
        self._connection._autocommit, self._connection._num_transactions = self._autocommit, 0


class Psycopg(Postgres):
    _own: _OwnBlock | None = None
    _block: Any = None

    def _cursor(self) -> Any:
        from psycopg import Cursor
        from psycopg.rows import tuple_row

        return Cursor(self.connection, row_factory=tuple_row)

    def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        return run(self._cursor(), statement, parameters)

    def run_script(self, script: str) -> str:
        with self._cursor() as cursor:
            return _last_tag(cursor.execute(script, prepare=False))

    def start(self, marks: Marks) -> None:
        if _takes_script(self.connection):
            self._own = _OwnBlock(self.connection)
            self.open_guarded(self._own.enter(), marks)
            self._own.begun()
        else:
            self._block = self.connection.transaction()
            self._block.__enter__()
            self.fence(marks)

    def commit(self) -> None:
        if self._own:
            self._own.leave()
            self.close_guard(commit=True)
        else:
            self._block.__exit__(None, None, None)
        self.committed = True

    def _roll_back(self) -> None:
        stop_query(self.connection, self._handled)
        if self._own:
            self._own.leave()
        elif self._block:
            self._block.__exit__(UnwindError, UnwindError(), None)
        if not self.connection.closed:
            self.connection.rollback()


class AsyncPsycopg(AsyncPostgres):
    _own: _OwnBlock | None = None
    _block: Any = None

    def _cursor(self) -> Any:
        from psycopg import AsyncCursor
        from psycopg.rows import tuple_row

        return AsyncCursor(self.connection, row_factory=tuple_row)

    async def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        if self.connection.autocommit:
            require_transaction(await libpq_status_async(self.connection) != LIBPQ_IDLE)
        async with self._cursor() as cursor:
            await cursor.execute(pyformat(statement), parameters)
            return list(await cursor.fetchall())

    async def run_script(self, script: str) -> str:
        async with self._cursor() as cursor:
            return _last_tag(await cursor.execute(script, prepare=False))

    async def require_idle(self) -> None:
        require_idle(self.connection.closed or await libpq_status_async(self.connection) == LIBPQ_IDLE)

    async def start(self, marks: Marks, shield: Shield) -> None:
        if _takes_script(self.connection):
            self._own = _OwnBlock(self.connection)
            await self.open_guarded(self._own.enter(), marks)
            self._own.begun()
        else:
            self._block = AsyncExitStack()  # Unlike the block itself, it can be exited twice.
            await shield.finish(lambda: self._block.enter_async_context(self.connection.transaction()))
            shield.raise_cancellation()
            await self.fence(marks)

    async def prepare(self) -> None:
        if await libpq_status_async(self.connection) != LIBPQ_IN_TRANSACTION:
            raise broken()

    async def commit(self) -> None:
        if self._own:
            self._own.leave()
            await self.close_guard(commit=True)
        else:
            await self._block.__aexit__(None, None, None)
            self.committed = True

    async def abort(self) -> None:
        try:
            if self._own:
                self._own.leave()
            elif self._block:
                await self._block.__aexit__(UnwindError, UnwindError(), None)
            if not self.connection.closed:
                await self.connection.rollback()
        except BaseException:
            self.connection.pgconn.finish()  # `close` could return it to a pool instead.
            raise
