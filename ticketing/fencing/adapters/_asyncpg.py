"""asyncpg."""

from __future__ import annotations

from typing import Any

from ticketing.fencing.adapters._base import AsyncPostgres
from ticketing.fencing.adapters.failures import (
    broken,
    require_idle,
)
from ticketing.fencing.marks import (
    require_transaction,
)


class Asyncpg(AsyncPostgres):
    _open: Any = None

    async def execute(self, statement: str, parameters: dict[str, object]) -> Any:
        require_transaction(self.connection.is_in_transaction())
        values = [parameters[name] for name in ("key", "token") if f":{name}" in statement]
        return await self.connection.fetchrow(
            statement.replace(":key", "$1").replace(":token", "$2"), *values
        )

    async def require_idle(self) -> None:
        require_idle(not self.connection.is_in_transaction())

    async def begin(self) -> None:
        # Another task may have used the connection during the wait, and asyncpg would make a savepoint.
        require_idle(not self.connection.is_in_transaction())
        await (transaction := self.connection.transaction()).start()
        self._open = transaction

    async def prepare(self) -> None:
        from asyncpg import InFailedSQLTransactionError

        try:
            await self.connection.execute("SELECT 1")  # asyncpg does not show that a transaction has failed
        except InFailedSQLTransactionError as error:
            raise broken() from error
        if not self.connection.is_in_transaction():
            raise broken()

    async def commit(self) -> None:
        transaction, self._open = self._open, None
        await transaction.commit()
        self.committed = True

    async def abort(self) -> None:
        transaction, self._open = self._open, None
        if transaction is not None:
            await transaction.rollback()
