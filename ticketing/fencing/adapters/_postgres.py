"""What PostgreSQL's drivers share: a transaction that one script opens, and that only the block can commit."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ticketing.fencing import postgresql
from ticketing.fencing.adapters._base import Adapter, AsyncAdapter
from ticketing.fencing.adapters.failures import broken
from ticketing.fencing.marks import POSTGRESQL, Marks, marks_schema

_NO_TRANSACTION = "25P01"
_FAILED_TRANSACTION = "25P02"
_NO_SUCH_CURSOR = "34000"


class Postgres(Adapter):
    dialect = POSTGRESQL

    @abstractmethod
    def run_script(self, script: str) -> str:
        """Send several statements in one round trip, and return the last command tag."""

    def open_guarded(self, begin: str, marks: Marks) -> None:
        """Send `begin`, the guard and the marks."""
        script, passed = postgresql.opening(marks)
        if self.run_script(begin + script) != passed:
            self.fence(marks)

    def close_guard(self, *, commit: bool) -> None:
        """Raise `NoTransactionError` unless the transaction can commit, and commit it in the same trip if asked."""
        try:
            self.run_script(postgresql.CLOSE_GUARD + ("; COMMIT" if commit else ""))
        except Exception as error:
            _raise_unless_guard_is_missing(error)
            if self.run_script(postgresql.CHECK_WITHOUT_GUARD) != "SELECT 1":
                raise broken() from None
            if commit:
                self.run_script("COMMIT")


class AsyncPostgres(AsyncAdapter):
    """The asyncio form of `Postgres`."""

    @abstractmethod
    async def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        """Like `Adapter.query`, but raise `NoTransactionError` outside a transaction."""

    @abstractmethod
    async def run_script(self, script: str) -> str: ...

    async def create_marks(self, table: str) -> None:
        await self.connection.execute(marks_schema(POSTGRESQL, table))

    async def fence(self, marks: Marks) -> None:
        steps = postgresql.fence(marks)
        with suppress(StopIteration):
            step = next(steps)
            while True:
                step = steps.send(await self.query(*step))

    async def open_guarded(self, begin: str, marks: Marks) -> None:
        script, passed = postgresql.opening(marks)
        if await self.run_script(begin + script) != passed:
            await self.fence(marks)

    async def close_guard(self, *, commit: bool) -> None:
        try:
            await self.run_script(postgresql.CLOSE_GUARD + ("; COMMIT" if commit else ""))
        except Exception as error:
            _raise_unless_guard_is_missing(error)
            if await self.run_script(postgresql.CHECK_WITHOUT_GUARD) != "SELECT 1":
                raise broken() from None
            if commit:
                await self.run_script("COMMIT")
        self.committed = commit


def _raise_unless_guard_is_missing(error: Exception) -> None:
    code = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
    if code in (_NO_TRANSACTION, _FAILED_TRANSACTION):
        raise broken() from error
    if code != _NO_SUCH_CURSOR:
        raise error
