"""psycopg2. Its `commit` method cannot be replaced, so the server refuses a commit in the body.

Without autocommit, the driver sends BEGIN and COMMIT alone. Closing the guard then costs a round trip of its own.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

from ticketing.fencing.adapters._postgres import Postgres
from ticketing.fencing.adapters.drivers import run
from ticketing.fencing.marks import Marks


class Psycopg2(Postgres):
    joins_late_transaction = True

    def _cursor(self) -> Any:
        return self.connection.cursor(cursor_factory=sys.modules["psycopg2.extensions"].cursor)

    def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        return run(self._cursor(), statement, parameters)

    def run_script(self, script: str) -> str:
        with self._cursor() as cursor:
            cursor.execute(script)
            return str(cursor.statusmessage)

    def start(self, marks: Marks) -> None:
        self.open_guarded("BEGIN; " if self.connection.autocommit else "", marks)

    def prepare(self) -> None:
        if not self.connection.autocommit:
            self._probe(lambda: self.close_guard(commit=False))
        else:
            super().prepare()

    def commit(self) -> None:
        if self.connection.autocommit:
            self.close_guard(commit=True)
        else:
            self.connection.commit()
        self.committed = True

    def _roll_back(self) -> None:
        if self.connection.autocommit:
            self.run_script("ROLLBACK")
        else:
            self.connection.rollback()
