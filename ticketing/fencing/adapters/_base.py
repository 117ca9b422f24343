"""What the block asks of an adapter, and the steps that depend only on the dialect.

The block calls `require_idle` before it locks, then `begin` and `start`, and `prepare` and `commit` after the body.
If any step from `begin` on fails, it calls `abort`. An adapter serves one call or one block.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any

from ticketing.fencing import mysql
from ticketing.fencing.adapters.drivers import (
    LIBPQ_IDLE,
    LIBPQ_IN_TRANSACTION,
    is_a,
    libpq_status,
)
from ticketing.fencing.adapters.failures import (
    broken,
    is_database_error,
    require_idle,
)
from ticketing.fencing.marks import (
    MYSQL,
    POSTGRESQL,
    SQLITE,
    Marks,
    idle_statements,
    mark_parameters,
    mark_statements,
    marks_schema,
    require_current,
    require_transaction,
)


class Adapter(ABC):
    """A blocking connection or session."""

    committed = False
    """Whether the database has confirmed the commit."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    @property
    @abstractmethod
    def dialect(self) -> str:
        """The database's dialect."""

    @property
    def driver(self) -> Any:
        """The underlying connection, which knows the real transaction state."""
        return self.connection

    @abstractmethod
    def execute(self, statement: str, parameters: dict[str, object]) -> Any:
        """Run SQL with `:name` placeholders, and return the first row as a sequence, or None."""

    def create_marks(self, table: str) -> None:
        """Create the marks table."""
        self.execute(marks_schema(self.dialect, table), {})

    def fence(self, marks: Marks) -> None:
        """Lock and check the marks in order, in the open transaction. A writer also raises them."""
        statements = mark_statements(self.dialect, marks.table, shared=marks.shared)
        each = {key: mark_parameters(self.dialect, key, marks.token) for key in marks.keys}
        if self.dialect == MYSQL:
            mysql.limit_idle_time(self.execute, marks.idle_timeout)
            mysql.fence(self.execute, each, marks.token, marks.table, shared=marks.shared)
            return
        require_transaction(self._in_transaction())
        for statement in idle_statements(self.dialect, marks.idle_timeout):
            self.execute(statement, {})
        for key, parameters in each.items():
            rows = [self.execute(statement, parameters) for statement in statements]
            require_current(key, marks.token, rows[-1], raised=not marks.shared)
        if self.dialect == SQLITE:
            # Wrappers such as aiosqlite hide `autocommit=True`, which shows only after a write.
            require_transaction(self.driver.in_transaction)

    def require_idle(self) -> None:
        """Raise `ValueError` if the connection is in a transaction. This takes no connection from a pool."""
        require_idle(not self._is_open())

    @abstractmethod
    def begin(self) -> None:
        """Begin the transaction, unless `start` does."""

    def start(self, marks: Marks) -> None:
        """Fence the block's transaction, and remember it for `prepare`."""
        self.fence(marks)
        self._watch()

    def _watch(self) -> None:
        if self._needs_savepoint():
            self.execute("SAVEPOINT ticketing_block", {})  # It disappears with its transaction.

    def _needs_savepoint(self) -> bool:
        return self.dialect != POSTGRESQL

    def prepare(self) -> None:
        """Send pending writes, and raise `NoTransactionError` unless the fenced transaction can still commit.

        A commit would not say so. If the application catches an SQL error, PostgreSQL answers the commit by rolling
        back. MySQL after a deadlock, and SQLite after some errors, have rolled back and commit a new transaction.
        """
        if self._needs_savepoint():
            self._probe("RELEASE SAVEPOINT ticketing_block")
        elif not (
            is_a(self.driver, "psycopg", "Connection")
            or is_a(self.driver, "psycopg2.extensions", "connection")
        ):
            self._probe("SELECT 1")
        elif libpq_status(self.driver) != LIBPQ_IN_TRANSACTION:
            raise broken()

    def _probe(self, statement: str) -> None:
        try:
            self.execute(statement, {})
        except Exception as error:
            if not is_database_error(error):
                raise
            raise broken() from error

    @abstractmethod
    def commit(self) -> None:
        """Commit the transaction."""

    @abstractmethod
    def abort(self) -> None:
        """Roll back, wherever another method failed or was interrupted. This can be repeated."""

    def _in_transaction(self) -> bool:
        """Whether the next write will be part of a transaction that outlasts it. MySQL needs a probe instead."""
        autocommit = getattr(self.driver, "autocommit", None)
        if self.dialect == SQLITE:
            # Since Python 3.12, a boolean `autocommit` overrides `isolation_level`.
            if not isinstance(autocommit, bool):
                autocommit = self.driver.isolation_level is None
            return self.driver.in_transaction or not autocommit
        if autocommit is not True:
            return True
        return hasattr(self.driver, "info") and libpq_status(self.driver) != LIBPQ_IDLE

    def _is_open(self) -> bool:
        if self.dialect == MYSQL:
            return mysql.is_open(self.execute)
        if self.dialect == POSTGRESQL:
            return not self.driver.closed and libpq_status(self.driver) != LIBPQ_IDLE
        if getattr(self.driver, "autocommit", None) is not False:
            return bool(self.driver.in_transaction)
        # In this mode sqlite3 always has a transaction. SQLite refuses a checkpoint once that has read or written.
        try:
            self.execute("PRAGMA wal_checkpoint", {})
        except Exception as error:
            if getattr(error, "sqlite_errorname", None) != "SQLITE_LOCKED":
                raise
            return True
        return False


class DbApi(Adapter):
    """A driver that has no transaction object."""

    @property
    def _implicit(self) -> bool:
        """Whether the driver begins by itself and tracks that. In other modes its methods may do nothing."""
        return getattr(self.driver, "autocommit", None) is False

    def begin(self) -> None:
        if not self._implicit:
            self.execute("BEGIN", {})

    def commit(self) -> None:
        if self._implicit:
            self.driver.commit()
        else:
            self.execute("COMMIT", {})
        self.committed = True

    def abort(self) -> None:
        if self._implicit:
            self.driver.rollback()
        else:
            self.execute("ROLLBACK", {})


class AsyncAdapter(ABC):
    """The asyncio form of `Adapter`, which describes these members."""

    committed = False

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    @abstractmethod
    async def create_marks(self, table: str) -> None:
        """Create the marks table."""

    @abstractmethod
    async def fence(self, marks: Marks) -> None:
        """Lock and check the marks."""

    @abstractmethod
    async def require_idle(self) -> None:
        """Refuse a connection that is in a transaction."""

    @abstractmethod
    async def begin(self) -> None:
        """Begin the transaction. The block shields this from cancellation."""

    @abstractmethod
    async def start(self, marks: Marks) -> None:
        """Fence the block's transaction. This can be cancelled."""

    @abstractmethod
    async def prepare(self) -> None:
        """Send pending writes, and check the transaction."""

    @abstractmethod
    async def commit(self) -> None:
        """Commit. The block shields this from cancellation."""

    @abstractmethod
    async def abort(self) -> None:
        """Roll back. The block shields this from cancellation."""


class AsyncPostgres(AsyncAdapter):
    """An asyncio driver for PostgreSQL."""

    @abstractmethod
    async def execute(self, statement: str, parameters: dict[str, object]) -> Any:
        """Like `Adapter.execute`, but raise `NoTransactionError` outside a transaction."""

    async def create_marks(self, table: str) -> None:
        await self.connection.execute(marks_schema(POSTGRESQL, table))

    async def fence(self, marks: Marks) -> None:
        statements = mark_statements(POSTGRESQL, marks.table, shared=marks.shared)
        for statement in idle_statements(POSTGRESQL, marks.idle_timeout):
            await self.execute(statement, {})
        for key in marks.keys:
            parameters = mark_parameters(POSTGRESQL, key, marks.token)
            rows = [await self.execute(statement, parameters) for statement in statements]
            require_current(key, marks.token, rows[-1], raised=not marks.shared)

    async def start(self, marks: Marks) -> None:
        await self.fence(marks)
