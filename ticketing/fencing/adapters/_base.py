"""What the block asks of an adapter, and the steps that depend only on the dialect.

The block calls `require_idle` before and after its wait, then `start`, and `prepare` and `commit` after the body.
If any step from `start` on fails, it calls `abort`. An adapter serves one call or one block.
"""

from __future__ import annotations

import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from typing import Any, NamedTuple

from ticketing.fencing import mysql, postgresql
from ticketing.fencing.adapters.drivers import (
    LIBPQ_IDLE,
    LIBPQ_IN_TRANSACTION,
    Override,
    close_driver,
    is_a,
    libpq_status,
    stop_query,
)
from ticketing.fencing.adapters.failures import (
    CONNECT_WITHOUT_BEGIN,
    END_IT_FIRST,
    broken,
    is_database_error,
    log_unless_signal,
    require_idle,
)
from ticketing.fencing.marks import (
    MYSQL,
    POSTGRESQL,
    SQLITE,
    Marks,
    mark_statements,
    marks_schema,
    require_current,
    require_transaction,
)
from ticketing.fencing.shield import Shield


class Options(NamedTuple):
    """What the caller of a block has chosen."""

    reread: bool | None = None
    commit_guard: bool = True
    borrowed: bool = False
    """Whether the connection comes from `connect`."""

    @property
    def advice(self) -> str:
        """What the caller can do about a connection that is already in a transaction."""
        return CONNECT_WITHOUT_BEGIN if self.borrowed else END_IT_FIRST


class Adapter(ABC):
    """A blocking connection or session."""

    options = Options()
    committed = False
    """Whether the database has confirmed the commit."""
    joins_late_transaction = False
    """Whether the block goes on if a transaction began during its wait. Released programs may rely on that."""
    _outer_limit: str | None = None
    _limited: Any = None
    """The driver's connection, while it may have the block's short `wait_timeout`."""
    _limit_is_set = False
    _abort_failed = False

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self._handled = sys.exception()
        self._overrides: list[Override] = []

    @property
    @abstractmethod
    def dialect(self) -> str:
        """The database's dialect."""

    @property
    def driver(self) -> Any:
        """The underlying connection, which knows the real transaction state."""
        return self.connection

    @property
    def _is_mariadb(self) -> bool:
        return False

    @abstractmethod
    def query(self, statement: str, parameters: dict[str, object]) -> Sequence[Any]:
        """Run SQL with `:name` placeholders, and return the rows as sequences, whatever the row factory is."""

    def execute(self, statement: str, parameters: dict[str, object]) -> Any:
        """Like `query`, but return the first row or None."""
        return next(iter(self.query(statement, parameters)), None)

    def create_marks(self, table: str) -> None:
        """Create the marks table."""
        self.execute(marks_schema(self.dialect, table), {})

    def fence(self, marks: Marks, *, fresh: bool = False) -> None:
        """Lock and check the marks in order, in the open transaction. A writer also raises them.

        `fresh` means that the transaction is known to exist, and to have read nothing.
        """
        each = marks.parameters(self.dialect)
        if self.dialect == MYSQL:
            if marks.idle_timeout is not None and not self._limit_is_set:
                self._limit_mysql(marks.idle_timeout, restorable=marks.in_block)
            fence = mysql.fence_fresh if fresh else mysql.fence
            fence(self.execute, each, marks.token, marks.table, shared=marks.shared)
            return
        require_transaction(self._in_transaction())
        if self.dialect == POSTGRESQL:
            self._fence_postgresql(marks)
            return
        statements = mark_statements(SQLITE, marks.table, shared=marks.shared)
        for key, parameters in each.items():
            rows = [self.execute(statement, parameters) for statement in statements]
            require_current(key, marks.token, rows[-1], raised=not marks.shared)
        # Wrappers such as aiosqlite hide `autocommit=True`, which shows only after a write.
        require_transaction(self.driver.in_transaction)

    def _fence_postgresql(self, marks: Marks, *, identify: bool = False) -> object:
        steps = postgresql.fence(marks, identify=identify)
        try:
            step = next(steps)
            while True:
                step = steps.send(self.query(*step))
        except StopIteration as end:
            return end.value

    def _limit_mysql(self, seconds: float, *, restorable: bool) -> None:
        if restorable:
            self._limited = self.driver
            mysql.shorten_wait_timeout(self.execute, seconds)
        else:
            mysql.limit_idle_time(self.execute, seconds)

    def _is_unused(self, marks: Marks) -> bool:
        """Ask MySQL whether no transaction has begun. Call this from `start`: the same trip may set the idle limit."""
        if marks.idle_timeout is not None and not self._is_mariadb:
            self._limited = self.driver
            if mysql.shorten_unless_open(self.execute, marks.idle_timeout):
                self._limit_is_set = True
                return True
            self._limited = None
        return not self._is_open()

    def _restore_wait_timeout(self) -> None:
        """Undo the block's limit on MySQL and MariaDB, or close the connection. This can be repeated.

        Call this after the transaction has ended, because a holder can freeze until then, and before a pool gets the
        connection back. It bypasses the framework, which may be in the middle of its commit.
        """
        if self._limited is None:
            return
        try:
            with closing(self._limited.cursor()) as cursor:
                cursor.execute(mysql.RESTORE_WAIT_TIMEOUT)
        except BaseException as error:
            self._discard(self._limited)
            self._limited = None
            if not isinstance(error, Exception):
                raise
            log_unless_signal(
                "the fenced transaction could not restore wait_timeout at its end, so its connection was closed",
                error,
            )
        self._limited = None

    def _discard(self, driver: Any, /) -> None:
        close_driver(driver)

    def require_idle(self) -> None:
        """Raise `ValueError` if the connection is in a transaction. This takes no connection from a pool."""
        require_idle(not self._is_open(), self.options.advice)

    @abstractmethod
    def start(self, marks: Marks) -> None:
        """Begin the block's transaction, and fence it."""

    def _install(self, *overrides: Override) -> None:
        self._overrides += overrides
        for override in overrides:
            override.install()

    def _remove_overrides(self) -> None:
        for override in self._overrides:
            override.remove()
        self._overrides.clear()  # By the next call, another block may have the connection.

    def _remember_idle_limit(self, marks: Marks) -> None:
        """Call this inside a test's transaction, where PostgreSQL would keep the block's limit after the block."""
        if self.dialect == POSTGRESQL and marks.idle_timeout is not None:
            (self._outer_limit,) = self.execute(f"SELECT current_setting('{postgresql.IDLE_LIMIT}')", {})

    def _restore_idle_limit(self) -> None:
        if self._outer_limit is not None:
            self.execute(
                f"SELECT set_config('{postgresql.IDLE_LIMIT}', :before, true)", {"before": self._outer_limit}
            )

    def _watch(self) -> None:
        """Remember the transaction for `prepare`. PostgreSQL reports its state with every answer instead."""
        if self.dialect != POSTGRESQL:
            self.execute("SAVEPOINT ticketing_block", {})  # It disappears with its transaction.

    def prepare(self) -> None:
        """Send pending writes, and raise `NoTransactionError` unless the fenced transaction can still commit.

        A commit would not say so. If the application catches an SQL error, PostgreSQL answers the commit by rolling
        back. MySQL after a deadlock, and SQLite after some errors, have rolled back and commit a new transaction.
        """
        if self.dialect != POSTGRESQL:
            self._probe(lambda: self.execute("RELEASE SAVEPOINT ticketing_block", {}))
        elif (status := self._libpq_status()) is None:
            self._probe(lambda: self.execute("SELECT 1", {}))
        elif status != LIBPQ_IN_TRANSACTION:
            raise broken()

    def _libpq_status(self) -> int | None:
        driver = getattr(
            self.driver, "driver_connection", self.driver
        )  # SQLAlchemy wraps an asyncio connection.
        known = is_a(driver, "psycopg", "BaseConnection") or is_a(driver, "psycopg2.extensions", "connection")
        return libpq_status(driver) if known else None

    def _probe(self, check: Callable[[], object]) -> None:
        try:
            check()
        except Exception as error:
            if not is_database_error(error):
                raise
            raise broken(error) from error

    @abstractmethod
    def commit(self) -> None:
        """Commit the transaction."""

    def abort(self) -> None:
        """End the transaction, wherever another method failed or was interrupted. This can be repeated.

        If the rollback fails, close the connection, because an open transaction would block every later holder.
        """
        try:
            self._roll_back()
        except Exception as error:
            # Any other error may be a signal handler's, so the block tries once more.
            if is_database_error(error) or self._abort_failed:
                with suppress(Exception):
                    self._close()
            self._abort_failed = True
            raise

    @abstractmethod
    def _roll_back(self) -> None: ...

    def _close(self) -> None:
        self.connection.close()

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
            driver = self.driver
            try:
                return mysql.is_open(self.execute, mariadb=self._is_mariadb)
            except BaseException:
                stop_query(driver, self._handled)  # No `abort` follows this query.
                raise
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


class AsyncAdapter(ABC):
    """The asyncio form of `Adapter`, which describes these members."""

    options = Options()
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
    async def start(self, marks: Marks, shield: Shield, /) -> None:
        """Begin and fence. The wait for the marks can be cancelled. `shield` is for a step that must not be."""

    @abstractmethod
    async def prepare(self) -> None:
        """Send pending writes, and check the transaction."""

    @abstractmethod
    async def commit(self) -> None:
        """Commit. The block shields this from cancellation."""

    @abstractmethod
    async def abort(self) -> None:
        """Roll back. The block shields this from cancellation."""
