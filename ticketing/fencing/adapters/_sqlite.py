"""The standard library's sqlite3.

A commit in the body is found only afterwards. The method cannot be replaced, and an authorizer that refuses it would
displace the application's own, which cannot be read back.
"""

from collections.abc import Sequence
from contextlib import closing
from typing import Any

from ticketing.fencing.adapters._base import Adapter, Options
from ticketing.fencing.marks import SQLITE, Marks


class Sqlite(Adapter):
    dialect = SQLITE

    def __init__(self, connection: Any, options: Options) -> None:
        super().__init__(connection, options)
        # In this mode sqlite3's methods keep a transaction open. In others they may do nothing.
        self._implicit = connection.autocommit is False
        self._restores_level = False

    async def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        with closing(self.connection.cursor()) as cursor:
            cursor.row_factory = None
            return list(cursor.execute(statement, parameters))

    async def start(self, marks: Marks) -> None:
        if not self.connection.in_transaction:
            self.execute("BEGIN", {})
        await self.fence(marks)
        if self.connection.isolation_level is None and not isinstance(self.connection.autocommit, bool):
            # If the body ends the transaction, its next write must begin another, which the block rolls back.
            self._restores_level = True
            self.connection.isolation_level = ""

    async def commit(self) -> None:
        if self._implicit:
            self.connection.commit()
        else:
            self.execute("COMMIT", {})
        self.committed = True
        self._restore_level()

    async def _roll_back(self) -> None:
        if self.connection.in_transaction:
            self.execute("ROLLBACK", {})
        if self._implicit:
            self.execute("BEGIN", {})
        self._restore_level()

    def _restore_level(self) -> None:
        if self._restores_level:
            self.connection.isolation_level = None
