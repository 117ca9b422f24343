"""PyMySQL and mysqlclient."""

from __future__ import annotations

import sys
from typing import Any

from ticketing.fencing.adapters._base import DbApi
from ticketing.fencing.adapters.drivers import (
    run,
)
from ticketing.fencing.marks import (
    MYSQL,
)


class MySql(DbApi):
    dialect = MYSQL

    def __init__(self, connection: Any, package: str) -> None:
        super().__init__(connection)
        self._plain_cursor = sys.modules[f"{package}.cursors"].Cursor

    def execute(self, statement: str, parameters: dict[str, object]) -> Any:
        return run(self.connection.cursor(self._plain_cursor), statement, parameters)
