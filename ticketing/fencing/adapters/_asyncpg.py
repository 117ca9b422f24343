"""asyncpg. It does not show that a transaction has failed, and its commit ignores that the answer is ROLLBACK.

Closing the guard finds such a failure. Without the guard, `CheckedTransaction` does, through the private `_top_xact`.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

lazy from asyncpg import InterfaceError

from ticketing.fencing.adapters._base import Adapter, Options
from ticketing.fencing.adapters.drivers import Status, returns_row
from ticketing.fencing.adapters.failures import Ending, require_idle
from ticketing.fencing.marks import POSTGRESQL


class Asyncpg(Adapter):
    dialect = POSTGRESQL
    asynchronous = True

    def __init__(self, connection: Any, options: Options) -> None:
        super().__init__(connection, options)
        self._driver = getattr(connection, "_con", connection)  # A pool's proxy does not pass assignments on.
        self._transaction: Any = None

    async def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        if not returns_row(statement):
            await self.run_script(statement)  # This prepares nothing.
            return ()
        numbers = {name: f"${number}" for number, name in enumerate(parameters, 1)}
        numbered = re.sub(r":(\w+)", lambda match: numbers[match[1]], statement)
        return list(await self.connection.fetch(numbered, *parameters.values()))

    async def run_script(self, script: str) -> str:
        return str(await self.connection.execute(script))

    async def _status(self) -> int:
        return Status.IN_TRANSACTION if _in_transaction(self.connection) else Status.IDLE

    async def _in_transaction(self) -> bool:
        return _in_transaction(self.connection)

    async def begin(self) -> None:
        # Another task may have begun since the last check, or be waiting for the answer to its BEGIN.
        await self.require_idle()
        require_idle(self._driver._top_xact is None, self.options.advice)
        transaction = self.connection.transaction()
        try:
            await transaction.start()
        except BaseException as error:
            if isinstance(error, InterfaceError):
                self._driver._top_xact = None  # Nothing was sent, and another task's query may be running.
            else:
                self._driver.terminate()  # The BEGIN may still arrive, and asyncpg would not roll it back.
            raise
        self._transaction, self._guard = transaction, self.options.commit_guard

    async def prepare(self) -> None:
        await super().prepare()
        if not self._guard:
            self._transaction = CheckedTransaction(self._driver, self._transaction)

    async def commit(self) -> None:
        await self._transaction.commit()
        self.committed = True

    async def _roll_back(self) -> None:
        if self._transaction is None or self.committed:
            return
        with suppress(InterfaceError):  # It refuses after an attempt to commit.
            await self._transaction.rollback()
        if _in_transaction(self._driver):
            await self._driver.execute("ROLLBACK")  # asyncpg first waits for a cancelled query to end.

    def _close(self) -> None:
        self._driver.terminate()


class CheckedTransaction:
    """Stands in for asyncpg's transaction, and reads the answer to its COMMIT."""

    def __init__(self, connection: Any, transaction: Any) -> None:
        self._connection = connection
        self.rollback = transaction.rollback

    async def commit(self) -> None:
        self._connection._top_xact = None
        if await self._connection.execute("COMMIT") != "COMMIT":
            raise Ending(committed=False).error()


def _in_transaction(connection: Any) -> bool:
    """Asyncpg's own method raises `AttributeError` on a terminated connection, which no handler expects."""
    try:
        return bool(connection.is_in_transaction())
    except AttributeError:
        if not connection.is_closed():
            raise
        raise InterfaceError("connection is closed") from None
