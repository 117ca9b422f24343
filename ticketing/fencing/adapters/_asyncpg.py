"""asyncpg. The marks travel with BEGIN, and the check with COMMIT."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from ticketing.fencing.adapters._postgres import AsyncPostgres
from ticketing.fencing.adapters.failures import broken, require_idle
from ticketing.fencing.marks import Marks, require_transaction
from ticketing.fencing.shield import Shield


class Asyncpg(AsyncPostgres):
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

    async def start(self, marks: Marks, _shield: Shield) -> None:
        require_idle(
            self._driver._top_xact is None
        )  # Another task may be waiting for the answer to its BEGIN.
        # Only this private attribute makes a `transaction()` in the body a savepoint.
        self._transaction = self._driver._top_xact = self.connection.transaction()
        await self.open_guarded("BEGIN; ", marks)

    async def prepare(self) -> None:
        """Do nothing, because the commit checks the transaction."""

    async def commit(self) -> None:
        await self.commit_guarded()
        self._driver._top_xact = None

    async def abort(self) -> None:
        if self._transaction is None or self._driver._top_xact is not self._transaction:
            return
        self._driver._top_xact = None
        try:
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
    from asyncpg import InternalClientError

    try:
        return str(await connection.execute(script))
    except InternalClientError as error:
        # asyncpg raises this between the server's last message and the end of the socket.
        error.add_note(
            "The server has probably closed the connection, as it does after idle_timeout. See its log."
        )
        raise
