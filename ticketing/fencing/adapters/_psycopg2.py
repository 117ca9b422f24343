"""psycopg2."""

from __future__ import annotations

import sys
from typing import Any

from ticketing.fencing.adapters._base import DbApi
from ticketing.fencing.adapters.drivers import (
    run,
)
from ticketing.fencing.marks import (
    POSTGRESQL,
)


class Psycopg2(DbApi):
    dialect = POSTGRESQL

    def execute(self, statement: str, parameters: dict[str, object]) -> Any:
        plain = sys.modules["psycopg2.extensions"].cursor
        return run(self.connection.cursor(cursor_factory=plain), statement, parameters)

    def _needs_savepoint(self) -> bool:
        return self._implicit  # The driver could begin another transaction without anybody noticing.
