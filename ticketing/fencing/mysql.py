"""Fencing on MySQL and MariaDB, where the default isolation level can hide an earlier holder's write.

Under REPEATABLE READ, a transaction's first plain SELECT opens a snapshot, and all later ones read it. If the mark
in the snapshot differs from the locked row, the snapshot is older than some holder's commit.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress

from ticketing.fencing.marks import (
    MYSQL,
    MYSQL_RAISE,
    MYSQL_SNAPSHOT,
    Execute,
    Marks,
    StaleSnapshotError,
    mark_statements,
    require_transaction,
)

_RECORD_CHANGED = 1020
_UNKNOWN_ERROR = 1105
_UNKNOWN_VARIABLE = 1193
_WRONG_VALUE = 1231
_NOT_SUPPORTED = 1235
_NO_SUCH_SAVEPOINT = 1305
_IN_TRANSACTION = 1568
_OUT_OF_RANGE = 1690
_SERVER_GONE = 2006
_SERVER_LOST = 2013
_IDLE_TOO_LONG = 4031

# MySQL has no RETURNING, and its row count is the same for a new key and a stale token. So the statement fails unless
# the stored mark is the token. An overflow is an error in every SQL mode, but only in integer arithmetic. The column
# stays out of that sum and is cast for each comparison, because a hand-made table may keep decimals or text in it.
_ADVANCE_OR_FAIL = (
    "INSERT INTO {table} (`key`, token) VALUES {rows}"
    " ON DUPLICATE KEY UPDATE token = GREATEST(CAST(COALESCE(token, 0) AS DECIMAL(20)), :token),"
    " token = IF(CAST(token AS DECIMAL(20)) = :token, token, ~0 + (CAST(token AS DECIMAL(20)) <> :token))"
)

# Inside a transaction, MySQL refuses to set the next one's access mode, even to the session's own.
_FAIL_IF_OPEN = "@@transaction_read_only = @@session.transaction_read_only"
# In a read-only session, that would undo a hook's SET TRANSACTION READ WRITE. This form fails there instead.
_FAIL_IF_OPEN_OR_READ_ONLY = "@@transaction_read_only = IF(@@session.transaction_read_only, NULL, 0)"

# MariaDB's own limits take precedence over `wait_timeout`, so the block sets them too.
_MARIADB_LIMITS = (
    "idle_transaction_timeout",
    "idle_write_transaction_timeout",
    "idle_readonly_transaction_timeout",
)


def _each_limit(assignments_for: Callable[[str], str]) -> str:
    """Join the assignments for every idle limit, so that one SET works on both servers.

    MySQL would refuse MariaDB's variables, so they go into a kind of comment that only MariaDB runs. If
    `assignments_for(limit)` returns `f"{limit} = 5"`, the result is:

        wait_timeout = 5 /*M! , idle_transaction_timeout = 5, idle_write_transaction_timeout = 5, ... */
    """
    on_both = assignments_for("wait_timeout")
    on_mariadb = ", ".join(assignments_for(limit) for limit in _MARIADB_LIMITS)
    return f"{on_both} /*M! , {on_mariadb} */"


def _seconds(marks: Marks) -> int:
    return math.ceil((marks.idle_ms or 0) / 1000)


def _shorten_limits(marks: Marks) -> str:
    """Return the assignments that save each limit in a user variable, and then set it."""

    def shorten_limit(limit: str) -> str:
        # A limit of MariaDB that stays 0 leaves the decision to the next one, and at last to `wait_timeout`.
        stricter = f"CAST(LEAST(@@session.{limit}, {_seconds(marks)}) AS UNSIGNED)"
        save = f"@ticketing_{limit} = @@session.{limit}"
        return f"{save}, SESSION {limit} = {stricter if marks.by_default else _seconds(marks)}"

    return _each_limit(shorten_limit)


def _restore_limit(limit: str) -> str:
    """Return the assignments that give a limit its saved value, if it has one, and then forget that value."""
    saved_or_current = f"COALESCE(@ticketing_{limit}, @@session.{limit})"
    # A user variable that was never set counts as a string, and a limit accepts only an integer.
    restore = f"SESSION {limit} = CAST({saved_or_current} AS UNSIGNED)"
    forget = f"@ticketing_{limit} = NULL"
    return f"{restore}, {forget}"


RESTORE_WAIT_TIMEOUT = f"SET {_each_limit(_restore_limit)}"
"""Undoes `shorten_wait_timeout`, and changes nothing if that has not run."""


def is_open(execute: Execute, *, mariadb: bool, after_hooks: bool = False) -> bool:
    """Return whether a transaction has begun. A proxy can make `mariadb` wrong, which costs one more statement.

    With `after_hooks`, a read-only session on MySQL counts as open, because the question could undo a hook's work.
    """
    # Only MariaDB has this variable, and only MariaDB runs this kind of comment.
    if mariadb and (begun := execute("SELECT COALESCE(/*M! @@in_transaction, */ NULL)", {})[0]) is not None:
        return bool(int(begun))
    try:
        execute(f"SET {_FAIL_IF_OPEN_OR_READ_ONLY if after_hooks else _FAIL_IF_OPEN}", {})
    except Exception as error:
        if _has_code(error, _UNKNOWN_VARIABLE) and not mariadb:
            return is_open(execute, mariadb=True)
        if not _has_code(error, _IN_TRANSACTION, _WRONG_VALUE):
            raise
        return True
    return False


def is_disconnect(error: BaseException) -> bool:
    """Whether the connection is lost."""
    return _has_code(error, _SERVER_GONE, _SERVER_LOST, _IDLE_TOO_LONG)


def shorten_wait_timeout(execute: Execute, marks: Marks) -> None:
    """Make the server close this session when it is idle, whether or not it is in a transaction."""
    execute(f"SET {_shorten_limits(marks)}", {})


def shorten_unless_open(execute: Execute, marks: Marks) -> bool:
    """Like `shorten_wait_timeout`, but only before a transaction has begun. Return whether the limit is set.

    One statement does both, because a SET that fails changes none of its variables.
    """
    try:
        execute(f"SET {_FAIL_IF_OPEN_OR_READ_ONLY}, {_shorten_limits(marks)}", {})
    except Exception as error:
        if not _has_code(error, _IN_TRANSACTION, _WRONG_VALUE, _UNKNOWN_VARIABLE):
            raise
        return False
    return True


def limit_idle_time(execute: Execute, marks: Marks) -> None:
    """Make MariaDB end this session's idle transactions. Raise `ValueError` on MySQL, which has no such setting."""
    try:
        execute(f"SET SESSION idle_transaction_timeout = {_seconds(marks)}", {})
    except Exception as error:
        if not _has_code(error, _UNKNOWN_VARIABLE):
            raise
        raise ValueError(
            "cannot apply idle_timeout: MySQL has no limit for idle transactions alone;"
            " omit it, and set wait_timeout on the connection instead"
        ) from error


def fence_fresh(execute: Execute, marks: Marks) -> None:
    """Like `fence`, in a transaction that has no snapshot yet. It opens none, and a writer needs one statement."""
    each, table, shared = marks.parameters(MYSQL), marks.table, marks.shared
    statements = mark_statements(MYSQL, table, shared=shared)
    try:
        if not shared:
            _advance(execute, marks)
            return
        for key, parameters in each.items():
            with _in_turn(execute, table, parameters):
                rows = [execute(statement, parameters) for statement in statements]
            marks.require_current(key, rows[-1], raised=False)
    except Exception as error:
        if not _has_code(error, _RECORD_CHANGED):
            raise
        raise _changed_record(execute, statements[-1], marks) from error


def _advance(execute: Execute, marks: Marks) -> None:
    each, table = marks.parameters(MYSQL), marks.table
    lock, read = mark_statements(MYSQL, table, shared=False)
    keys = {f"key{index}": parameters["key"] for index, parameters in enumerate(each.values())}
    rows = ", ".join(f"(UNHEX(:{name}), :token)" for name in keys)
    try:
        execute(_ADVANCE_OR_FAIL.format(table=table, rows=rows), {"token": marks.token, **keys})
    except Exception as error:
        if not _has_code(error, _OUT_OF_RANGE):
            raise
    else:
        return
    # Find the stale key. There may be none, because MariaDB's SIMULTANEOUS_ASSIGNMENT mode compares the old mark.
    for key, parameters in each.items():
        execute(lock, parameters)
        execute(f"{MYSQL_RAISE.format(table)} AND token < :token", parameters)
        marks.require_current(key, execute(read, parameters), raised=True)


def fence(execute: Execute, marks: Marks) -> None:
    """Lock and check each mark. A writer also raises them."""
    each, table, shared = marks.parameters(MYSQL), marks.table, marks.shared
    statements = mark_statements(MYSQL, table, shared=shared)

    def in_snapshot(key: str) -> int | None:
        row = execute(MYSQL_SNAPSHOT.format(table), each[key])
        return None if row is None else int(row[0])

    # These reads must not leave a snapshot of their own, which would precede the wait for the rows' locks. InnoDB
    # discards it at the rollback, if the transaction had touched no table before.
    execute("SAVEPOINT ticketing_probe", {})
    seen = {key: in_snapshot(key) for key in each}
    require_transaction(_roll_back_probe(execute))
    current = {}
    for key, parameters in each.items():
        try:
            # A reader that sees its own insert must not queue behind those that wait for that row.
            with _in_turn(execute, table, parameters) if shared and seen[key] is None else nullcontext():
                rows = [execute(statement, parameters) for statement in statements]
        except Exception as error:
            if not _has_code(error, _RECORD_CHANGED):
                raise
            raise _changed_record(execute, statements[-1], marks._replace(keys=[key])) from error
        marks.require_current(key, rows[-1], raised=False)
        current[key] = int(rows[-1][0])
    for key, mark in current.items():
        # A holder may have committed since the probe. Only a second read shows whether the snapshot is old.
        if mark != (seen[key] or 0) and mark != (in_snapshot(key) or 0):
            raise _stale_snapshot(key, mark)
        if mark < marks.token and not shared:
            execute(MYSQL_RAISE.format(table), each[key])
            # Without strict mode, a column that is too narrow stores a smaller value in silence.
            marks.require_current(key, execute(statements[-1], each[key]), raised=True)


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
            if not _has_code(error, _NOT_SUPPORTED, _UNKNOWN_ERROR):
                raise

    try:
        call(f"GET_LOCK({name}, @@innodb_lock_wait_timeout)")
        yield
    except BaseException:
        with suppress(Exception):  # A lost connection has released it.
            call(f"RELEASE_LOCK({name})")
        raise
    call(f"RELEASE_LOCK({name})")


def _changed_record(execute: Execute, read: str, marks: Marks) -> StaleSnapshotError:
    """With innodb_snapshot_isolation, MariaDB refuses to lock a row that is newer than the snapshot.

    Return the error for the newest mark, or raise `StaleTokenError` if that is a later holder's.
    """
    read = f"SET STATEMENT innodb_snapshot_isolation = OFF FOR {read}"
    mark, key = max(
        (int((execute(read, each) or [0])[0]), key) for key, each in marks.parameters(MYSQL).items()
    )
    marks.require_current(key, [mark], raised=False)
    return _stale_snapshot(key, mark)


def _stale_snapshot(key: str, mark: int) -> StaleSnapshotError:
    return StaleSnapshotError(
        f"cannot fence {key!r}: this transaction began reading before the holder of token {mark} committed,"
        " so it would read outdated rows; roll back, and begin the transaction after taking the lock"
    )


def _has_code(error: BaseException, *codes: int) -> bool:
    """Whether the server's error has one of these codes, from a driver or wrapped by SQLAlchemy."""
    cause = getattr(error, "orig", error)
    return any(code in codes for code in (*cause.args[:1], getattr(cause, "errno", None)))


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
