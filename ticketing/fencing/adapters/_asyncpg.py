"""asyncpg. The marks travel with BEGIN, and the check with COMMIT.

Only the private `_top_xact` makes a `transaction()` in the body a savepoint after a BEGIN of our own. Without that
attribute, the adapter uses `transaction()` itself, which costs two more round trips.
"""

from __future__ import annotations

import asyncio
import re
import sys
from collections.abc import Sequence
from contextlib import AsyncExitStack
from typing import Any

from ticketing.fencing.adapters._postgres import AsyncPostgres
from ticketing.fencing.adapters.failures import UnwindError, broken, require_idle
from ticketing.fencing.marks import Marks, require_transaction
from ticketing.fencing.shield import Shield


def has_known_state(connection: Any) -> bool:
    """Whether `_top_xact` can be set. This asks the class, because a pool's proxy passes on only reads."""
    return hasattr(type(connection), "_top_xact")


class Asyncpg(AsyncPostgres):
    _block: AsyncExitStack | None = None

    def __init__(self, connection: Any) -> None:
        super().__init__(connection)
        self._driver = getattr(connection, "_con", connection)  # A pool's proxy does not pass assignments on.
        self._transaction: Any = None

    async def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        require_transaction(self.connection.is_in_transaction())
        numbers = {name: f"${number}" for number, name in enumerate(parameters, 1)}
        numbered = re.sub(r":(\w+)", lambda match: numbers[match[1]], statement)
        return list(await self.connection.fetch(numbered, *parameters.values()))

    async def run_script(self, script: str) -> str:
        return await _execute(self.connection, script)

    async def require_idle(self) -> None:
        require_idle(not self.connection.is_in_transaction())

    async def start(self, marks: Marks, shield: Shield) -> None:
        if has_known_state(self._driver):
            # Another task may be waiting for the answer to its BEGIN.
            require_idle(self._driver._top_xact is None)
            self._transaction = self._driver._top_xact = self.connection.transaction()
            await self.open_guarded("BEGIN; ", marks)
        else:
            await shield.finish(self._begin)
            shield.raise_cancellation()
            await self.open_guarded("", marks)

    async def _begin(self) -> None:
        await self.require_idle()
        self._block = AsyncExitStack()  # Unlike the transaction itself, it can be exited twice.
        try:
            await self._block.enter_async_context(self.connection.transaction())
        except (asyncio.CancelledError, TimeoutError):
            self._driver.terminate()  # The BEGIN may still arrive, and asyncpg would not roll it back.
            raise

    async def prepare(self) -> None:
        if self._block is not None:  # Otherwise the commit checks the transaction.
            await self.close_guard(commit=False)

    async def commit(self) -> None:
        if self._block is not None:
            await self._block.aclose()
            self.committed = True
        else:
            await self.close_guard(commit=True)
            self._driver._top_xact = None

    async def abort(self) -> None:
        try:
            if self._block is not None:
                await self._block.__aexit__(UnwindError, UnwindError(), None)
            elif self._transaction is not None and self._driver._top_xact is self._transaction:
                self._driver._top_xact = None
                await self._driver.execute("ROLLBACK")  # asyncpg first waits for a cancelled query to end.
        except BaseException:
            self._driver.terminate()
            raise


class CheckedTransaction:
    """Stands in for the transaction that SQLAlchemy commits. asyncpg's own ignores that the answer is ROLLBACK."""

    def __init__(self, connection: Any, transaction: Any) -> None:
        self._connection = connection
        self.rollback = transaction.rollback

    async def commit(self) -> None:
        self._connection._top_xact = None
        ended = not (self._connection.is_closed() or self._connection.is_in_transaction())
        if ended or await _execute(self._connection, "COMMIT") != "COMMIT":
            raise broken()


async def _execute(connection: Any, script: str) -> str:
    try:
        return str(await connection.execute(script))
    except sys.modules["asyncpg"].InternalClientError as error:
        # asyncpg raises this between the server's last message and the end of the socket.
        error.add_note(
            "The server has probably closed the connection, as it does after idle_timeout. See its log."
        )
        raise
