"""Fencing on MySQL and MariaDB, where the default isolation level can hide an earlier holder's write.

Under REPEATABLE READ, a transaction's first plain SELECT opens a snapshot, and all later ones read it. If the mark
in the snapshot differs from the locked row, the snapshot is older than some holder's commit.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress

from ticketing.fencing.marks import (
    MYSQL,
    MYSQL_RAISE,
    MYSQL_SNAPSHOT,
    Execute,
    StaleSnapshotError,
    mark_statements,
    require_current,
    require_transaction,
)

_RECORD_CHANGED = 1020
_UNKNOWN_ERROR = 1105
_UNKNOWN_VARIABLE = 1193
_NOT_SUPPORTED = 1235
_NO_SUCH_SAVEPOINT = 1305
_IN_TRANSACTION = 1568


def is_open(execute: Execute) -> bool:
    """Return whether a transaction has begun."""
    # Only MariaDB has this variable, and only MariaDB runs this kind of comment.
    (begun,) = execute("SELECT COALESCE(/*M! @@in_transaction, */ NULL)", {})
    if begun is not None:
        return bool(int(begun))
    # Inside a transaction, MySQL refuses to set the next one's access mode, even to the session's own.
    (read_only,) = execute("SELECT @@transaction_read_only", {})
    try:
        execute("SET TRANSACTION READ ONLY" if int(read_only) else "SET TRANSACTION READ WRITE", {})
    except Exception as error:
        if not _has_code(error, _IN_TRANSACTION):
            raise
        return True
    return False


def limit_idle_time(execute: Execute, idle_timeout: float | None) -> None:
    """Make MariaDB end this session's idle transactions. Raise `ValueError` on MySQL, which has no such setting."""
    try:
        if idle_timeout is not None:
            execute(f"SET SESSION idle_transaction_timeout = {math.ceil(idle_timeout)}", {})
    except Exception as error:
        if not _has_code(error, _UNKNOWN_VARIABLE):
            raise
        raise ValueError(
            "cannot apply idle_timeout: MySQL has no limit for idle transactions alone;"
            " omit it, and set wait_timeout on the connection instead"
        ) from error


def fence(
    execute: Execute, marks: Mapping[str, dict[str, object]], token: int, table: str, *, shared: bool
) -> None:
    """Lock and check each mark, given as its key and SQL parameters. A writer also raises them."""
    statements = mark_statements(MYSQL, table, shared=shared)

    def in_snapshot(key: str) -> int | None:
        row = execute(MYSQL_SNAPSHOT.format(table), marks[key])
        return None if row is None else int(row[0])

    # These reads must not leave a snapshot of their own, which would precede the wait for the rows' locks. InnoDB
    # discards it at the rollback, if the transaction had touched no table before.
    execute("SAVEPOINT ticketing_probe", {})
    seen = {key: in_snapshot(key) for key in marks}
    require_transaction(_roll_back_probe(execute))
    current = {}
    for key, parameters in marks.items():
        try:
            # A reader that sees its own insert must not queue behind those that wait for that row.
            with _in_turn(execute, table, parameters) if shared and seen[key] is None else nullcontext():
                rows = [execute(statement, parameters) for statement in statements]
        except Exception as error:
            if not _has_code(error, _RECORD_CHANGED):
                raise
            # With innodb_snapshot_isolation, MariaDB refuses to lock a row that is newer than the snapshot.
            row = execute(f"SET STATEMENT innodb_snapshot_isolation = OFF FOR {statements[-1]}", parameters)
            require_current(key, token, row, raised=False)
            raise _stale_snapshot(key, int(row[0])) from error
        require_current(key, token, rows[-1], raised=False)
        current[key] = int(rows[-1][0])
    for key, mark in current.items():
        # A holder may have committed since the probe. Only a second read shows whether the snapshot is old.
        if mark != (seen[key] or 0) and mark != (in_snapshot(key) or 0):
            raise _stale_snapshot(key, mark)
        if mark < token and not shared:
            execute(MYSQL_RAISE.format(table), marks[key])
            # Without strict mode, a column that is too narrow stores a smaller value in silence.
            require_current(key, token, execute(statements[-1], marks[key]), raised=True)


@contextmanager
def _in_turn(execute: Execute, table: str, parameters: dict[str, object]) -> Iterator[None]:
    """Let one reader at a time insert a key's row, or wait for it.

    If the row's first insert is rolled back, InnoDB gives each waiter a lock on the gap, and their inserts deadlock.
    The row lock alone keeps the mark safe, so a reader that does not get its turn goes on.
    """
    name = f"SHA2(CONCAT_WS(' ', DATABASE(), '{table}', :key), 256)"

    def call(function: str) -> None:
        try:
            execute(f"SELECT {function}", parameters)
        except Exception as error:
            # MariaDB Galera and Percona XtraDB Cluster may refuse named locks, each with its own code.
            if not (_has_code(error, _NOT_SUPPORTED) or _has_code(error, _UNKNOWN_ERROR)):
                raise

    try:
        call(f"GET_LOCK({name}, @@innodb_lock_wait_timeout)")
        yield
    except BaseException:
        with suppress(Exception):  # A lost connection has released it.
            call(f"RELEASE_LOCK({name})")
        raise
    call(f"RELEASE_LOCK({name})")


def _stale_snapshot(key: str, mark: int) -> StaleSnapshotError:
    return StaleSnapshotError(
        f"cannot fence {key!r}: this transaction began reading before the holder of token {mark} committed,"
        " so it would read outdated rows; roll back, and begin the transaction after taking the lock"
    )


def _has_code(error: Exception, code: int) -> bool:
    """Whether this is the server's error `code`, from a driver or wrapped by SQLAlchemy."""
    return getattr(error, "orig", error).args[:1] == (code,)


def _roll_back_probe(execute: Execute) -> bool:
    """Return whether a transaction is open. Outside one, the server forgets a savepoint immediately.

    MySQL has no `@@in_transaction`, and not every driver exposes the status flags.
    """
    try:
        execute("ROLLBACK TO SAVEPOINT ticketing_probe", {})
    except Exception as error:
        if not _has_code(error, _NO_SUCH_SAVEPOINT):
            raise
        return False
    return True
