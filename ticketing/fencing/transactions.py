"""Begin, commit and roll back a transaction in each blocking driver's own way."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Any, Protocol

from ticketing.fencing import mysql
from ticketing.fencing.drivers import (
    LIBPQ_IDLE,
    LIBPQ_IN_TRANSACTION,
    Database,
    adapt,
    is_a,
    is_django,
    libpq_status,
    session_connection,
)
from ticketing.fencing.marks import MYSQL, POSTGRESQL, SQLITE, NoTransactionError

_SQLITE_LOCKED = 6


class Transaction(Protocol):
    """One transaction. Its constructor refuses a connection that is in another, and takes none from a pool."""

    committed: bool
    """Whether the database has confirmed the commit."""

    def begin(self) -> None:
        """Begin the transaction."""

    def watch(self) -> None:
        """Remember the transaction, in which the marks have just advanced."""

    def prepare(self) -> None:
        """Send pending writes, and raise `NoTransactionError` unless the watched transaction can still commit."""

    def commit(self) -> None:
        """Commit the transaction."""

    def roll_back(self) -> None:
        """Roll back, wherever another method failed or was interrupted. This can be repeated."""


def new_transaction(connection: Any, table: str) -> Transaction:
    """Return a transaction that has not begun. Raise `ValueError` if the connection is in one already."""
    if is_django(connection):
        return _Django(connection, table)
    if is_a(connection, "sqlalchemy.orm", "scoped_session"):
        connection = connection()
    if is_a(connection, "sqlalchemy.orm", "Session") or is_a(connection, "sqlalchemy", "Connection"):
        return SqlAlchemy(connection, table)
    database = adapt(connection, table)
    require_idle(not _is_open(database))
    return _Psycopg(database) if is_a(connection, "psycopg", "Connection") else _DbApi(database)


def require_idle(
    idle: bool, advice: str = "commit or roll back first; even a query can begin a transaction"
) -> None:
    """Raise `ValueError` unless the connection is outside a transaction."""
    if not idle:
        raise ValueError(
            "cannot begin a fenced transaction: the connection is already in a transaction, which would commit after"
            f" the lock is released; {advice}"
        )


def broken() -> NoTransactionError:
    """Return the error for a transaction that did not last until the end of its block."""
    return NoTransactionError(
        "cannot commit the fenced transaction: it failed or ended inside the block; let database errors leave the"
        " block or catch them around a savepoint, and do not commit or roll back inside it"
    )


class UnwindError(Exception):
    """Makes a driver's context manager roll back, without touching the traceback of the application's error."""


def _is_open(database: Database) -> bool:
    if database.dialect == MYSQL:
        return mysql.is_open(database)
    if database.dialect == POSTGRESQL:
        return not database.driver.closed and libpq_status(database.driver) != LIBPQ_IDLE
    if getattr(database.driver, "autocommit", None) is not False:
        return bool(database.driver.in_transaction)
    # In this mode sqlite3 always has a transaction. SQLite refuses a checkpoint once that has read or written.
    try:
        database.execute("PRAGMA wal_checkpoint", {})
    except Exception as error:
        if getattr(error, "sqlite_errorcode", None) != _SQLITE_LOCKED:
            raise
        return True
    return False


class _Watch:
    """Finds out whether a transaction is still usable, because a commit would not say so.

    If the application catches an SQL error, PostgreSQL answers the commit by rolling back, and reports no error.
    MySQL after a deadlock, and SQLite after some errors, have rolled back already and commit a new transaction.
    """

    def __init__(self, database: Database, *, restarts: bool = False) -> None:
        """`restarts` says that the driver could have begun another transaction without anybody noticing."""
        self._database = database
        # A savepoint disappears with its transaction. On PostgreSQL it is usually not worth two round trips.
        self._saved = restarts or database.dialect != POSTGRESQL
        if self._saved:
            database.execute("SAVEPOINT ticketing_block", {})

    def check(self) -> None:
        driver = self._database.driver
        has_status = is_a(driver, "psycopg", "Connection") or is_a(
            driver, "psycopg2.extensions", "connection"
        )
        if self._saved or not has_status:
            try:
                self._database.execute("RELEASE SAVEPOINT ticketing_block" if self._saved else "SELECT 1", {})
            except Exception as error:
                if not is_database_error(error):
                    raise
                raise broken() from error
        elif libpq_status(driver) != LIBPQ_IN_TRANSACTION:
            raise broken()


def is_database_error(error: BaseException) -> bool:
    """Tell a driver's or framework's error, by its standard class name, from that of a signal handler."""
    return not {"DatabaseError", "InterfaceError", "SQLAlchemyError"}.isdisjoint(
        [kind.__name__ for kind in type(error).__mro__]
    )


def _log_failed_callback(name: str, error: Exception) -> None:
    """Log an error instead of raising it, because the caller would take it for a failed commit."""
    text = "the fenced transaction is committed, but an %s callback failed"
    logging.getLogger("ticketing.client").error(text, name, exc_info=error)


class _DbApi:
    """sqlite3, psycopg2, PyMySQL and mysqlclient."""

    committed = False

    def __init__(self, database: Database) -> None:
        self._database = database
        # These drivers begin by themselves and track that. In other modes their methods may do nothing.
        self._implicit = database.dialect != MYSQL and getattr(database.driver, "autocommit", None) is False

    def begin(self) -> None:
        if not self._implicit:
            self._database.execute("BEGIN", {})

    def watch(self) -> None:
        self._watch = _Watch(self._database, restarts=self._implicit)

    def prepare(self) -> None:
        self._watch.check()

    def commit(self) -> None:
        if self._implicit:
            self._database.driver.commit()
        else:
            self._database.execute("COMMIT", {})
        self.committed = True

    def roll_back(self) -> None:
        if self._database.dialect == SQLITE and not self._database.driver.in_transaction:
            if self._implicit:  # SQLite has rolled back by itself, and sqlite3 does not begin again then.
                self._database.execute("BEGIN", {})
        elif self._implicit:
            self._database.driver.rollback()
        else:
            self._database.execute("ROLLBACK", {})


class _Psycopg:
    """psycopg's own block refuses `commit()` inside it, and turns a nested block into a savepoint."""

    committed = False

    def __init__(self, database: Database) -> None:
        self._database = database
        self._block = database.driver.transaction()
        self._nested = False

    def begin(self) -> None:
        # Another thread or a callback may have begun a transaction during the wait. A savepoint would commit nothing.
        self._nested = bool(self._block.__enter__().savepoint_name)
        require_idle(not self._nested)

    def watch(self) -> None:
        self._watch = _Watch(self._database)

    def prepare(self) -> None:
        self._watch.check()

    def commit(self) -> None:
        self._block.__exit__(None, None, None)
        self.committed = True

    def roll_back(self) -> None:
        self._block.__exit__(UnwindError, UnwindError(), None)
        if not (self._nested or self._database.driver.closed):
            self._database.driver.rollback()


class _Django:
    """`atomic` makes nested blocks and `on_commit` work."""

    committed = False

    def __init__(self, connection: Any, table: str) -> None:
        from django.db import transaction

        blocks = connection.atomic_blocks
        # Like Django's own durable blocks, this one may run inside the transaction of a `TestCase`.
        require_idle(
            not blocks or blocks[-1]._from_testcase,
            "ATOMIC_REQUESTS is on, so decorate the view with @transaction.non_atomic_requests"
            if connection.settings_dict["ATOMIC_REQUESTS"]
            else "move the block out of transaction.atomic()",
        )
        if not blocks and connection.connection is not None and not connection.get_autocommit():
            require_idle(not _is_open(adapt(connection, table)))
        self._connection, self._table = connection, table
        self._depth = len(blocks)
        self._block = transaction.atomic(connection.alias)
        self._restores_autocommit = False
        self._manual = False
        """Whether autocommit is off, so that `atomic` only makes a savepoint."""

    def begin(self) -> None:
        self._manual = not self._depth and not self._connection.get_autocommit()
        self._restores_autocommit = not (self._depth or self._manual)
        self._block.__enter__()
        if self._restores_autocommit:
            # This runs before the application's callbacks, which may raise.
            self._connection.on_commit(self._note_commit)

    def _note_commit(self) -> None:
        self.committed = True

    def watch(self) -> None:
        self._watch = _Watch(adapt(self._connection, self._table))

    def prepare(self) -> None:
        if self._connection.needs_rollback or self._connection.closed_in_transaction:
            raise broken()
        self._watch.check()

    def commit(self) -> None:
        try:
            self._block.__exit__(None, None, None)
        except Exception as error:
            if not self.committed:
                raise
            _log_failed_callback("on_commit", error)
        if self._manual:
            self._connection.commit()
        self.committed = True

    def roll_back(self) -> None:
        if len(self._connection.atomic_blocks) > self._depth:
            self._block.__exit__(UnwindError, UnwindError(), None)
        if not self._depth and self._connection.connection is not None:
            # A signal handler can interrupt `atomic` between its steps.
            self._connection.in_atomic_block = False
            self._connection.rollback()
            if self._restores_autocommit:
                self._connection.set_autocommit(True)


class SqlAlchemy:
    """A `Connection` or a `Session`. The asyncio forms call these methods through `run_sync`."""

    committed = False

    def __init__(self, owner: Any, table: str) -> None:
        require_idle(not owner.in_transaction())
        # SQLAlchemy's recipe for test suites asks for this mode.
        bind: Any = getattr(owner, "bind", None)
        if is_a(bind, "sqlalchemy", "Connection"):
            require_idle(not bind.in_transaction() or owner.join_transaction_mode == "create_savepoint")
        self._owner, self._table = owner, table
        self._connection: Any = None

    def begin(self) -> None:
        """Begin. A session takes its connection from the pool at the first statement."""
        self._root = self._owner.begin()

    def watch(self) -> None:
        """Remember the transaction."""
        is_session = is_a(self._owner, "sqlalchemy.orm", "Session")
        self._connection = session_connection(self._owner, self._table) if is_session else self._owner
        self._watch = _Watch(adapt(self._connection, self._table))

    def prepare(self) -> None:
        """Flush a session, and check the transaction."""
        if self._owner.get_transaction() is not self._root or not self._root.is_active:
            raise broken()
        if self._owner is not self._connection:
            self._owner.flush()
        self._watch.check()

    def commit(self) -> None:
        """Commit."""
        try:
            self._root.commit()
        except Exception as error:
            # Only this private state shows that the error is a hook's. A hook of our own would run after the others.
            if getattr(getattr(self._root, "_state", None), "name", "") == "COMMITTED":
                self._finish_after_failed_hook(error)
                return
            # SQLAlchemy sends no rollback after a failed commit, but SQLite keeps that transaction open.
            if not (self._connection.closed or self._connection.invalidated):
                with suppress(Exception):
                    self._connection.connection.rollback()
            raise
        self.committed = True

    def _finish_after_failed_hook(self, error: Exception) -> None:
        """Do the steps that the session has skipped, or it would refuse every further statement."""
        self.committed = True
        _log_failed_callback("after_commit", error)
        if self._owner.expire_on_commit:
            self._owner.expire_all()
        self._root.close()

    def roll_back(self) -> None:
        """Roll back."""
        self._owner.rollback()
