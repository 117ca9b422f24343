"""psycopg 3. Its `transaction()` refuses `commit()` in the body. A pipeline accepts no script, so it has no guard."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Any

from ticketing.fencing.adapters._base import Options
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


def _checks(connection: Any, options: Options) -> dict[str, bool]:
    """Return the arguments for `_open`."""
    plain = not connection.pgconn.pipeline_status
    return {"guard": plain and options.commit_guard, "identify": plain and not connection.autocommit}


def _last_tag(cursor: Any) -> str:
    while cursor.nextset():
        pass
    return str(cursor.statusmessage)


class Psycopg(Postgres):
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
        self._block = self.connection.transaction()
        self._block.__enter__()
        self._open(marks, **_checks(self.connection, self.options))

    def prepare(self) -> None:
        super().prepare()
        self._allow_commit()

    def commit(self) -> None:
        self._block.__exit__(None, None, None)
        self.committed = True

    def _roll_back(self) -> None:
        stop_query(self.connection, self._handled)
        if self._block:
            self._block.__exit__(UnwindError, UnwindError(), None)
        if not self.connection.closed:
            self.connection.rollback()


class AsyncPsycopg(AsyncPostgres):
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
        require_idle(
            self.connection.closed or await libpq_status_async(self.connection) == LIBPQ_IDLE,
            self.options.advice,
        )

    async def start(self, marks: Marks, shield: Shield) -> None:
        await shield.finish(self._begin)
        shield.raise_cancellation()
        await self._open(marks, **_checks(self.connection, self.options))

    async def _begin(self) -> None:
        await self.require_idle()  # Another task may have run since the last check.
        self._block = AsyncExitStack()  # Unlike the block itself, it can be exited twice.
        await self._block.enter_async_context(self.connection.transaction())

    async def prepare(self) -> None:
        if await libpq_status_async(self.connection) != LIBPQ_IN_TRANSACTION:
            raise broken()
        await self._allow_commit()

    async def commit(self) -> None:
        await self._block.aclose()
        self.committed = True

    async def abort(self) -> None:
        if self._block is None:
            return
        try:
            await self._block.__aexit__(UnwindError, UnwindError(), None)
            if not self.connection.closed:
                await self.connection.rollback()
        except BaseException:
            self.connection.pgconn.finish()  # `close` could return it to a pool instead.
            raise
