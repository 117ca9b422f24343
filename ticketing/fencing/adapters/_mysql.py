"""PyMySQL and mysqlclient."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ticketing.fencing import mysql
from ticketing.fencing.adapters._base import Adapter
from ticketing.fencing.adapters.drivers import (
    Override,
    close_driver,
    run,
    stop_query,
)
from ticketing.fencing.adapters.failures import log_unless_signal, refuse_commit, require_idle
from ticketing.fencing.marks import (
    MYSQL,
    Marks,
)

_IN_TRANSACTION = 1
"""A flag of the server's status."""


class MySql(Adapter):
    dialect = MYSQL
    joins_late_transaction = True
    _restores_autocommit = False
    _owns_transaction = False

    def __init__(self, connection: Any, package: str) -> None:
        super().__init__(connection)
        self._plain_cursor = sys.modules[f"{package}.cursors"].Cursor
        # A reference cycle would keep a dropped connection open, and its marks locked, until the next collection.
        adapter = weakref.proxy(self)
        # BEGIN commits too. After a plain rollback, autocommit would store the body's next write without a mark.
        self._override = Override(
            connection,
            commit=refuse_commit,
            begin=refuse_commit,
            rollback=partial(connection.query, "ROLLBACK AND CHAIN"),
            **{
                name: partial(MySql._watch_for_deadlock, adapter, getattr(connection, name))
                for name in ("query", "next_result", "store_result")
                if hasattr(connection, name)
            },
        )

    def _watch_for_deadlock(self, method: Callable[..., Any], *arguments: object, **options: object) -> Any:
        """A deadlock also rolls back, so the writes of a body that catches it must not commit on their own."""
        try:
            return method(*arguments, **options)
        except Exception as error:
            if mysql.may_have_rolled_back(error) and self.connection.get_autocommit():
                self._restores_autocommit = True
                self.connection.autocommit(False)
            raise

    @property
    def _is_mariadb(self) -> bool:
        return "MariaDB" in self.connection.get_server_info()

    def _is_open(self) -> bool:
        # Only PyMySQL shows the status. It does not update it after a SELECT, which matters only without autocommit.
        status = getattr(self.connection, "server_status", _IN_TRANSACTION)
        return bool(status & _IN_TRANSACTION or not self.connection.get_autocommit()) and super()._is_open()

    def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        return run(self.connection.cursor(self._plain_cursor), statement, parameters)

    def require_idle(self) -> None:
        if not self.options.borrowed:  # Otherwise `start` follows at once, and can ask in fewer round trips.
            super().require_idle()

    def start(self, marks: Marks) -> None:
        if self.options.borrowed:
            require_idle(self._is_unused(marks), self.options.advice)
        self._owns_transaction = True
        # The caller's own connection may have begun a transaction during the wait. BEGIN ends it and its snapshot.
        if self.connection.get_autocommit() or not self.options.borrowed:
            self.execute("BEGIN", {})
        self.fence(marks, fresh=True)
        self._watch()
        self._override.install()

    def commit(self) -> None:
        self._override.remove()
        self.execute("COMMIT", {})
        self.committed = True
        try:
            self._restore_autocommit()
        except Exception as error:
            close_driver(self.connection)
            log_unless_signal(
                "the fenced transaction is committed, but its connection broke afterwards", error
            )
        self._restore_wait_timeout()

    def _roll_back(self) -> None:
        self._override.remove()
        stop_query(self.connection, self._handled)
        if self._owns_transaction:
            self.execute("ROLLBACK", {})
        self._restore_autocommit()
        self._restore_wait_timeout()

    def _restore_autocommit(self) -> None:
        if self._restores_autocommit:
            self.connection.autocommit(True)

    def _close(self) -> None:
        if self.connection.open:  # PyMySQL would fail the application's own `close` after ours.
            self.connection.close()
