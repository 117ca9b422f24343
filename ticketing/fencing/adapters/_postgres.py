"""What PostgreSQL's drivers share: the marks and the commit guard, inside the driver's own transaction.

BEGIN and COMMIT never travel in a script. Pgpool-II sends a script only to the primary, so its servers would disagree
about the transaction.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from typing import Any

from ticketing.fencing import postgresql
from ticketing.fencing.adapters._base import Adapter, AsyncAdapter
from ticketing.fencing.adapters.failures import broken
from ticketing.fencing.marks import POSTGRESQL, Marks, marks_schema

_NO_TRANSACTION = "25P01"
_FAILED_TRANSACTION = "25P02"
_NO_SUCH_CURSOR = "34000"

# The volatile function keeps Pgpool-II from asking a replica.
_IDENTIFY = f"SELECT {postgresql.TRANSACTION_ID}, random()"


class Postgres(Adapter):
    dialect = POSTGRESQL
    _guarded = False
    _id: object = None

    @abstractmethod
    def run_script(self, script: str) -> str:
        """Send several statements in one round trip, and return the last command tag."""

    def _open(self, marks: Marks, *, guard: bool, identify: bool) -> None:
        """Send the marks and the guard.

        `identify` is for a driver that silently begins another transaction after a commit in the body. Without the
        guard, only the transaction's id shows that.
        """
        self._guarded = guard
        if guard:
            script, passed = postgresql.opening(marks)
            if self.run_script(script) == passed:
                return
        self._id = self._fence_postgresql(marks, identify=identify and not guard)

    def _allow_commit(self) -> None:
        """Close the guard. Raise `NoTransactionError` unless this is still the fenced transaction."""
        if self._id is not None and self.query(_IDENTIFY, {})[0][0] != self._id:
            raise broken()
        try:
            if self._guarded:
                self.run_script(postgresql.CLOSE_GUARD)
        except Exception as error:
            _raise_unless_guard_is_missing(error)
            if self.run_script(postgresql.CHECK_WITHOUT_GUARD) != "SELECT 1":
                raise broken() from None


class AsyncPostgres(AsyncAdapter):
    """The asyncio form of `Postgres`."""

    _guarded = False
    _id: object = None

    @abstractmethod
    async def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        """Like `Adapter.query`, but raise `NoTransactionError` outside a transaction."""

    @abstractmethod
    async def run_script(self, script: str) -> str: ...

    async def create_marks(self, table: str) -> None:
        await self.connection.execute(marks_schema(POSTGRESQL, table))

    async def fence(self, marks: Marks) -> None:
        await self._fence(marks, identify=False)

    async def _fence(self, marks: Marks, *, identify: bool) -> object:
        steps = postgresql.fence(marks, identify=identify)
        try:
            step = next(steps)
            while True:
                step = steps.send(await self.query(*step))
        except StopIteration as end:
            return end.value

    async def _open(self, marks: Marks, *, guard: bool, identify: bool) -> None:
        self._guarded = guard
        if guard:
            script, passed = postgresql.opening(marks)
            if await self.run_script(script) == passed:
                return
        self._id = await self._fence(marks, identify=identify and not guard)

    async def _allow_commit(self) -> None:
        if self._id is not None and (await self.query(_IDENTIFY, {}))[0][0] != self._id:
            raise broken()
        if self._guarded:
            await self._check(postgresql.CLOSE_GUARD)

    async def _check(self, script: str) -> None:
        try:
            await self.run_script(script)
        except Exception as error:
            _raise_unless_guard_is_missing(error)
            if await self.run_script(postgresql.CHECK_WITHOUT_GUARD) != "SELECT 1":
                raise broken() from None


def _raise_unless_guard_is_missing(error: Exception) -> None:
    code = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
    if code in (_NO_TRANSACTION, _FAILED_TRANSACTION):
        raise broken() from error
    if code != _NO_SUCH_CURSOR:
        raise error
