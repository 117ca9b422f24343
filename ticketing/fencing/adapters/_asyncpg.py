"""asyncpg. It does not show that a transaction has failed, and its commit ignores that the answer is ROLLBACK.

Closing the guard finds such a failure. Without the guard, `CheckedTransaction` does, through the private `_top_xact`.
If that attribute is missing, one more statement checks the transaction.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ticketing.fencing.adapters._postgres import AsyncPostgres
from ticketing.fencing.adapters.failures import broken, require_idle
from ticketing.fencing.marks import Marks, require_transaction
from ticketing.fencing.shield import Shield


def has_known_state(connection: Any) -> bool:
    """Whether `_top_xact` can be set. This asks the class, because a pool's proxy passes on only reads."""
    return hasattr(connection.__class__, "_top_xact")


class Asyncpg(AsyncPostgres):
    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._driver = getattr(connection, "_con", connection)  # A pool's proxy does not pass assignments on.
        self._transaction: Any = None

    async def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        require_transaction(_in_transaction(self.connection))
        numbers = {name: f"${number}" for number, name in enumerate(parameters, 1)}
        numbered = re.sub(r":(\w+)", lambda match: numbers[match[1]], statement)
        return list(await self.connection.fetch(numbered, *parameters.values()))

    async def run_script(self, script: str) -> str:
        return await _execute(self.connection, script)

    async def require_idle(self) -> None:
        require_idle(not _in_transaction(self.connection), self.options.advice)

    async def start(self, marks: Marks, shield: Shield) -> None:
        await shield.finish(self._begin)
        shield.raise_cancellation()
        await self._open(marks, guard=self.options.commit_guard, identify=False)

    async def _begin(self) -> None:
        # Another task may have begun since the last check, or be waiting for the answer to its BEGIN.
        await self.require_idle()
        require_idle(getattr(self._driver, "_top_xact", None) is None, self.options.advice)
        transaction = self.connection.transaction()
        try:
            await transaction.start()
        except BaseException as error:
            if isinstance(error, sys.modules["asyncpg"].InterfaceError) and has_known_state(self._driver):
                self._driver._top_xact = None  # Nothing was sent, and another task's query may be running.
            else:
                self._driver.terminate()  # The BEGIN may still arrive, and asyncpg would not roll it back.
            raise
        self._transaction = transaction

    async def prepare(self) -> None:
        if self._guarded:
            await self._allow_commit()
        elif has_known_state(self._driver):
            self._transaction = CheckedTransaction(self._driver, self._transaction)
        else:
            await self._check("SAVEPOINT ticketing_end")

    async def commit(self) -> None:
        await self._transaction.commit()
        self.committed = True

    async def abort(self) -> None:
        if self._transaction is None or self.committed:
            return
        try:
            with suppress(sys.modules["asyncpg"].InterfaceError):  # It refuses after an attempt to commit.
                await self._transaction.rollback()
            if _in_transaction(self._driver):
                await self._driver.execute("ROLLBACK")  # asyncpg first waits for a cancelled query to end.
        except BaseException:
            self._driver.terminate()
            raise


class CheckedTransaction:
    """Stands in for asyncpg's transaction, and reads the answer to its COMMIT."""

    def __init__(self, connection: Any, transaction: Any) -> None:
        self._connection = connection
        self.rollback = transaction.rollback

    async def commit(self) -> None:
        self._connection._top_xact = None
        ended = not (self._connection.is_closed() or self._connection.is_in_transaction())
        if ended or await _execute(self._connection, "COMMIT") != "COMMIT":
            raise broken()


def _in_transaction(connection: Any) -> bool:
    """Asyncpg's own method raises `AttributeError` on a terminated connection, which no handler expects."""
    try:
        return bool(connection.is_in_transaction())
    except AttributeError:
        if not connection.is_closed():
            raise
        raise sys.modules["asyncpg"].InterfaceError("connection is closed") from None


async def _execute(connection: Any, script: str) -> str:
    try:
        return str(await connection.execute(script))
    except sys.modules["asyncpg"].InternalClientError as error:
        # asyncpg raises this between the server's last message and the end of the socket.
        error.add_note(
            "The server has probably closed the connection, as it does after idle_timeout. See its log."
        )
        raise
