"""Fencing on MySQL and MariaDB, where the default isolation level can hide an earlier holder's write.

Under REPEATABLE READ, a transaction's first plain SELECT opens a snapshot, and all later ones read it. If the mark
in the snapshot differs from the locked row, the snapshot is older than some holder's commit.

A ticket's second transaction leaves the mark as it is, so a writer also adds 1 to the mark's counter, which is a second
row. Invariant: if a ticket can have several transactions, each of them counts, also the first. A snapshot that shows
such a ticket's mark therefore shows its counter. So nobody has to lock a missing counter, which would lock the gap
around it and block other keys. docs/reference/fencing-sql.md describes the format, which all libraries share.
"""

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from typing import Any, NamedTuple

from ticketing.fencing.marks import MYSQL_KEY_BYTES, Execute, Marks, StaleSnapshotError, require_transaction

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

# Only a row can be locked, so readers insert one too. Both inserts leave a stored mark as it is.
_INSERT_AS_WRITER = (
    "INSERT INTO {} (`key`, token) VALUES (UNHEX(:key), 0) ON DUPLICATE KEY UPDATE token = token"
)
_INSERT_AS_READER = "INSERT IGNORE INTO {} (`key`, token) VALUES (UNHEX(:key), 0)"
_READ = "SELECT token FROM {} WHERE `key` = UNHEX(:key)"
_PROBE = (
    "SELECT (SELECT token FROM {0} WHERE `key` = UNHEX(:key)),"
    " (SELECT token FROM {0} WHERE `key` = UNHEX(:counter))"
)
_COUNT = "INSERT INTO {table} (`key`, token) VALUES {rows} ON DUPLICATE KEY UPDATE token = token + 1"
_COUNTER_SUFFIX = " +"
"""No lock key contains a space, and a slot's mark ends with a digit."""
_RAISE = "UPDATE {} SET token = :token WHERE `key` = UNHEX(:key)"
_TURN = "SHA2(CONCAT_WS(' ', DATABASE(), '{}', :key), 256)"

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


def _each_limit(assignments: str) -> str:
    """Repeat assignments to `{0}` for every idle limit, so that one SET works on both servers.

    MySQL would refuse MariaDB's variables, so they go into a kind of comment that only MariaDB runs:

        wait_timeout = 5 /*M! , idle_transaction_timeout = 5, idle_write_transaction_timeout = 5, ... */
    """
    on_mariadb = ", ".join(map(assignments.format, _MARIADB_LIMITS))
    return f"{assignments.format('wait_timeout')} /*M! , {on_mariadb} */"


def _seconds(marks: Marks) -> int:
    return math.ceil((marks.idle_ms or 0) / 1000)


def _shorten_limits(marks: Marks) -> str:
    """Return the assignments that save each limit in a user variable, and then set it."""
    # A limit of MariaDB that stays 0 leaves the decision to the next one, and at last to `wait_timeout`.
    stricter = f"CAST(LEAST(@@session.{{0}}, {_seconds(marks)}) AS UNSIGNED)"
    value = stricter if marks.by_default else str(_seconds(marks))
    return _each_limit("@ticketing_{0} = @@session.{0}, SESSION {0} = " + value)


# A user variable that was never set counts as a string, and a limit accepts only an integer.
RESTORE_WAIT_TIMEOUT = "SET " + _each_limit(
    "SESSION {0} = CAST(COALESCE(@ticketing_{0}, @@session.{0}) AS UNSIGNED), @ticketing_{0} = NULL"
)
"""Undoes `shorten_wait_timeout`, and changes nothing if that has not run."""


def is_open(execute: Execute, *, mariadb: bool, after_hooks: bool = False) -> bool:
    """Return whether a transaction has begun. A proxy can make `mariadb` wrong, which costs one more statement.

    With `after_hooks`, a read-only session on MySQL counts as open, because the question could undo a hook's work.
    """
    # Only MariaDB has this variable, and only MariaDB runs this kind of comment.
    if mariadb and (begun := execute("SELECT COALESCE(/*M! @@in_transaction, */ NULL)", {})[0]) is not None:
        return bool(int(begun))
    question = f"SET {_FAIL_IF_OPEN_OR_READ_ONLY if after_hooks else _FAIL_IF_OPEN}"
    code = _failure(
        execute, question, _IN_TRANSACTION, _WRONG_VALUE, *([] if mariadb else [_UNKNOWN_VARIABLE])
    )
    return is_open(execute, mariadb=True) if code == _UNKNOWN_VARIABLE else code is not None


def is_disconnect(error: BaseException) -> bool:
    """Whether the connection is lost."""
    return _code(error) in (_SERVER_GONE, _SERVER_LOST, _IDLE_TOO_LONG)


def shorten_wait_timeout(execute: Execute, marks: Marks) -> None:
    """Make the server close this session when it is idle, whether or not it is in a transaction."""
    execute(f"SET {_shorten_limits(marks)}", {})


def shorten_unless_open(execute: Execute, marks: Marks) -> bool:
    """Like `shorten_wait_timeout`, but only before a transaction has begun. Return whether the limit is set.

    One statement does both, because a SET that fails changes none of its variables.
    """
    both = f"SET {_FAIL_IF_OPEN_OR_READ_ONLY}, {_shorten_limits(marks)}"
    return not _failure(execute, both, _IN_TRANSACTION, _WRONG_VALUE, _UNKNOWN_VARIABLE)


def limit_idle_time(execute: Execute, marks: Marks) -> None:
    """Make MariaDB end this session's idle transactions. Raise `ValueError` on MySQL, which has no such setting."""
    if _failure(execute, f"SET SESSION idle_transaction_timeout = {_seconds(marks)}", _UNKNOWN_VARIABLE):
        raise ValueError(
            "cannot apply idle_timeout: MySQL has no limit for idle transactions alone;"
            " omit it, and set wait_timeout on the connection instead"
        )


def fence(execute: Execute, marks: Marks) -> None:
    """Lock and check each mark. A writer also raises them."""
    rows = [_Row(execute, marks, key) for key in marks.keys]
    # These reads must not leave a snapshot of their own, which would precede the wait for the rows' locks. InnoDB
    # discards it at the rollback, if the transaction had touched no table before.
    execute("SAVEPOINT ticketing_probe", {})
    seen = {row: row.in_snapshot() for row in rows}
    # Outside a transaction, the server forgets a savepoint immediately. Not every driver exposes the status flags.
    require_transaction(not _failure(execute, "ROLLBACK TO SAVEPOINT ticketing_probe", _NO_SUCH_SAVEPOINT))
    # A reader that sees its own insert must not queue behind those that wait for that row.
    current = {row: row.lock(in_turn=marks.shared and seen[row].mark is None) for row in rows}
    for row, mark in current.items():
        counter = None if seen[row].counter is None else row.lock_counter()
        # A holder may have committed since the probe. Only a second read shows whether the snapshot is old.
        if not (seen[row].shows(mark, counter) or row.in_snapshot().shows(mark, counter)):
            raise _stale_snapshot(row.key, mark)
        row.raise_from(mark)
    _count(execute, marks, rows)


def fence_fresh(execute: Execute, marks: Marks) -> None:
    """Like `fence`, in a transaction that has no snapshot yet. It opens none, and a new token needs one statement."""
    rows = [_Row(execute, marks, key) for key in marks.keys]
    if not marks.shared:
        keys = {f"key{index}": row.hex for index, row in enumerate(rows)}
        values = ", ".join(f"(UNHEX(:{name}), :token)" for name in keys)
        advance = _ADVANCE_OR_FAIL.format(table=marks.table, rows=values)
        with _refusing_changed(marks, rows):
            if not _failure(execute, advance, _OUT_OF_RANGE, token=marks.token, **keys):
                _count(execute, marks, rows)
                return
    # A writer finds its stale key here. It may have none, because SIMULTANEOUS_ASSIGNMENT mode compares the old mark.
    for row in rows:
        row.raise_from(row.lock(in_turn=marks.shared))
    _count(execute, marks, rows)


def count(execute: Execute, marks: Marks) -> None:
    """Count a fenced transaction that turns out not to be the only one of its ticket."""
    if marks.first_use:  # Any other has counted already.
        _count(execute, replace(marks, first_use=False), [_Row(execute, marks, key) for key in marks.keys])


def _count(execute: Execute, marks: Marks, rows: Sequence[_Row]) -> None:
    """Add 1 to the counter of each mark, which the transaction must have locked."""
    if marks.shared or marks.first_use or not rows:
        return
    counters = {f"counter{index}": row.counter for index, row in enumerate(rows)}
    values = ", ".join(f"(UNHEX(:{name}), 1)" for name in counters)
    with _refusing_changed(marks, rows):
        execute(_COUNT.format(table=marks.table, rows=values), dict(counters))


class _Snapshot(NamedTuple):
    """What a plain SELECT shows of a mark and its counter. None stands for a missing row."""

    mark: int | None
    counter: int | None

    def shows(self, mark: int, counter: int | None) -> bool:
        """Whether these are the locked values. A `counter` of None was not locked."""
        return (self.mark or 0) == mark and counter in (None, self.counter or 0)


class _Row:
    """The statements on one key's mark and its counter."""

    def __init__(self, execute: Execute, marks: Marks, key: str) -> None:
        if len(key.encode()) > MYSQL_KEY_BYTES:
            raise ValueError(f"the key is longer than {MYSQL_KEY_BYTES} bytes; pass ticket.key")
        self._execute, self._marks, self.key = execute, marks, key
        self.hex = key.encode().hex()  # The stored bytes must not depend on the connection's character set.
        # Only `advance_mark` can get a key that leaves no room for the suffix. Sharing a counter is safe.
        stem = key.encode()[: MYSQL_KEY_BYTES - len(_COUNTER_SUFFIX)].decode(errors="ignore")
        self.counter = (stem + _COUNTER_SUFFIX).encode().hex()
        self.locking_read = _READ + (" LOCK IN SHARE MODE" if marks.shared else " FOR UPDATE")

    def run(self, template: str, **others: object) -> Any:
        parameters = {"key": self.hex, "token": self._marks.token} | others
        return self._execute(template.format(self._marks.table), parameters)

    def in_snapshot(self) -> _Snapshot:
        found = self.run(_PROBE, counter=self.counter)
        return _Snapshot(*(None if value is None else int(value) for value in found))

    def lock_counter(self) -> int:
        """Return the newest value of the counter, or 0 if it has been pruned."""
        with _refusing_changed(self._marks, [self]):
            return int((self.run(self.locking_read, key=self.counter) or [0])[0])

    def lock(self, *, in_turn: bool) -> int:
        """Lock and check the mark, and return it."""
        with _refusing_changed(self._marks, [self]), self._turn() if in_turn else nullcontext():
            self.run(_INSERT_AS_READER if self._marks.shared else _INSERT_AS_WRITER)
            found = self.run(self.locking_read)
        return self._marks.require_current(self.key, found, raised=False)

    def raise_from(self, mark: int) -> None:
        """Raise a writer's locked mark to its token."""
        if mark < self._marks.token and not self._marks.shared:
            self.run(_RAISE)
            # Without strict mode, a column that is too narrow stores a smaller value in silence.
            self._marks.require_current(self.key, self.run(self.locking_read), raised=True)

    @contextmanager
    def _turn(self) -> Iterator[None]:
        """Let one reader at a time insert the row, or wait for it.

        If the row's first insert is rolled back, InnoDB gives each waiter a lock on the gap, and their inserts
        deadlock. The row lock alone keeps the mark safe, so a reader that does not get its turn goes on.
        """

        def call(function: str) -> None:
            # MariaDB Galera and Percona XtraDB Cluster may refuse named locks, each with its own code.
            statement = f"SELECT {function}".format(self._marks.table)
            _failure(self._execute, statement, _NOT_SUPPORTED, _UNKNOWN_ERROR, key=self.hex)

        try:
            call(f"GET_LOCK({_TURN}, @@innodb_lock_wait_timeout)")
            yield
        except BaseException:
            with suppress(Exception):  # A lost connection has released it.
                call(f"RELEASE_LOCK({_TURN})")
            raise
        call(f"RELEASE_LOCK({_TURN})")


@contextmanager
def _refusing_changed(marks: Marks, rows: Sequence[_Row]) -> Iterator[None]:
    """With innodb_snapshot_isolation, MariaDB refuses to lock a row that is newer than the snapshot.

    Raise the error for the newest mark instead, which is a `StaleTokenError` if that is a later holder's.
    """
    try:
        yield
    except Exception as error:
        if _code(error) != _RECORD_CHANGED:
            raise
        read = f"SET STATEMENT innodb_snapshot_isolation = OFF FOR {rows[0].locking_read}"
        mark, key = max((int((row.run(read) or [0])[0]), row.key) for row in rows)
        marks.require_current(key, [mark], raised=False)
        raise _stale_snapshot(key, mark) from error


def _stale_snapshot(key: str, mark: int) -> StaleSnapshotError:
    return StaleSnapshotError(
        f"cannot fence {key!r}: this transaction began reading before the holder of token {mark} committed,"
        " so it would read outdated rows; roll back, and begin the transaction after taking the lock"
    )


def _failure(execute: Execute, statement: str, *expected: int, **parameters: object) -> object:
    """Run a statement. Return the code if it fails with an expected one, and None if it succeeds."""
    try:
        execute(statement, parameters)
    except Exception as error:
        if _code(error) not in expected:
            raise
        return _code(error)
    return None


def _code(error: BaseException) -> object:
    """Return the server's code for an error, from a driver or wrapped by SQLAlchemy."""
    cause = getattr(error, "orig", error)
    return getattr(cause, "errno", None) or next(iter(cause.args), None)
