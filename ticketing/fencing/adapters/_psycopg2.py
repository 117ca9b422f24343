"""psycopg2. Its `commit` method cannot be replaced, so the server refuses a commit in the body.

With autocommit, `commit()` and `rollback()` do nothing unless the driver has begun the transaction. Released programs
call `commit()` in the body, so by default the block begins and ends in SQL. Without the guard, it lets the driver
begin, through `with connection`. Turning autocommit off and on instead would reset the isolation level.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

from ticketing.fencing.adapters._postgres import Postgres
from ticketing.fencing.adapters.drivers import run
from ticketing.fencing.marks import Marks, require_transaction


class Psycopg2(Postgres):
    joins_late_transaction = True
    _entered = False
    _in_sql = False

    def _cursor(self) -> Any:
        return self.connection.cursor(cursor_factory=sys.modules["psycopg2.extensions"].cursor)

    def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        return run(self._cursor(), statement, parameters)

    def run_script(self, script: str) -> str:
        with self._cursor() as cursor:
            cursor.execute(script)
            return str(cursor.statusmessage)

    def start(self, marks: Marks) -> None:
        self._in_sql = self.connection.autocommit and self.options.commit_guard
        if self._in_sql:
            self.run_script("BEGIN")
        elif self.connection.autocommit:
            self._entered = True
            try:
                self.connection.__enter__()
            except self.connection.ProgrammingError:
                self._entered = False  # The caller's own `with` has the same effect.
        self._open(marks, guard=self.options.commit_guard, identify=True)
        require_transaction(self._in_transaction())  # Before psycopg2 2.9, `with` begins none.

    def prepare(self) -> None:
        if self.connection.autocommit:
            super().prepare()
            self._allow_commit()
        else:
            self._probe(self._allow_commit)

    def commit(self) -> None:
        if self._in_sql:
            self.run_script("COMMIT")
        else:
            self.connection.commit()
        self.committed = True
        self._leave()

    def _roll_back(self) -> None:
        if self._in_sql:
            self.run_script("ROLLBACK")
        else:
            self.connection.rollback()
        self._leave()

    def _leave(self) -> None:
        if self._entered:
            self.connection.__exit__(None, None, None)  # The transaction has ended, so this sends nothing.
