"""PyMySQL and mysqlclient."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from typing import Any

from ticketing.fencing.adapters._base import Adapter
from ticketing.fencing.adapters.drivers import (
    Override,
    run,
    stop_query,
)
from ticketing.fencing.adapters.failures import refuse_commit
from ticketing.fencing.marks import (
    MYSQL,
    Marks,
)


class MySql(Adapter):
    dialect = MYSQL
    joins_late_transaction = True

    def __init__(self, connection: Any, package: str) -> None:
        super().__init__(connection)
        self._plain_cursor = sys.modules[f"{package}.cursors"].Cursor
        # BEGIN commits too. After a plain rollback, autocommit would store the body's next write without a mark.
        self._override = Override(
            connection,
            commit=refuse_commit,
            begin=refuse_commit,
            rollback=partial(connection.query, "ROLLBACK AND CHAIN"),
        )

    def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        return run(self.connection.cursor(self._plain_cursor), statement, parameters)

    def start(self, marks: Marks) -> None:
        self.execute("BEGIN", {})
        self.fence(marks)
        self._watch()
        self._override.install()

    def commit(self) -> None:
        self._override.remove()
        self.execute("COMMIT", {})
        self.committed = True

    def _roll_back(self) -> None:
        self._override.remove()
        stop_query(self.connection, self._handled)
        self.execute("ROLLBACK", {})

    def _close(self) -> None:
        if self.connection.open:  # PyMySQL would fail the application's own `close` after ours.
            self.connection.close()
