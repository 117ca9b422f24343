"""The standard library's sqlite3."""

from __future__ import annotations

from contextlib import closing
from typing import Any

from ticketing.fencing.adapters._base import DbApi
from ticketing.fencing.marks import (
    SQLITE,
)


class Sqlite(DbApi):
    dialect = SQLITE

    def execute(self, statement: str, parameters: dict[str, object]) -> Any:
        with closing(self.connection.cursor()) as cursor:
            cursor.row_factory = None
            return cursor.execute(statement, parameters).fetchone()

    def abort(self) -> None:
        if self.connection.in_transaction:
            super().abort()
        elif self._implicit:  # SQLite has rolled back by itself, and sqlite3 does not begin again then.
            self.execute("BEGIN", {})
