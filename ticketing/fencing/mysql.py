"""Fencing on MySQL and MariaDB, where the default isolation level can hide an earlier holder's write.

Under REPEATABLE READ, a transaction's first plain SELECT opens a snapshot, and all later ones read it. If the mark
in the snapshot differs from the locked row, the snapshot is older than some holder's commit.
"""

from __future__ import annotations

from collections.abc import Mapping

from ticketing.fencing.drivers import Database
from ticketing.fencing.marks import (
    MYSQL,
    MYSQL_RAISE,
    MYSQL_SNAPSHOT,
    StaleSnapshotError,
    mark_statements,
    require_current,
    require_transaction,
)

_NO_SUCH_SAVEPOINT = 1305


def fence(
    database: Database, marks: Mapping[str, dict[str, object]], token: int, table: str, *, shared: bool
) -> None:
    """Lock and check each mark, given as its key and SQL parameters. A writer also raises them."""
    statements = mark_statements(MYSQL, table, shared=shared)

    def in_snapshot(key: str) -> int:
        row = database.execute(MYSQL_SNAPSHOT.format(table), marks[key])
        return 0 if row is None else int(row[0])

    # These reads must not leave a snapshot of their own, which would precede the wait for the rows' locks. InnoDB
    # discards it at the rollback, if the transaction had touched no table before.
    database.execute("SAVEPOINT ticketing_probe", {})
    seen = {key: in_snapshot(key) for key in marks}
    require_transaction(_roll_back_probe(database))
    current = {}
    for key, parameters in marks.items():
        rows = [database.execute(statement, parameters) for statement in statements]
        require_current(key, token, rows[-1], raised=False)
        current[key] = int(rows[-1][0])
    for key, mark in current.items():
        # A holder may have committed since the probe. Only a second read shows whether the snapshot is old.
        if mark != seen[key] and mark != in_snapshot(key):
            raise StaleSnapshotError(
                f"cannot fence {key!r}: this transaction ran a SELECT before the holder of token {mark} committed,"
                " so it would read outdated rows; roll back, and begin the transaction after taking the lock"
            )
        if mark < token and not shared:
            database.execute(MYSQL_RAISE.format(table), marks[key])
            # Without strict mode, a column that is too narrow stores a smaller value in silence.
            require_current(key, token, database.execute(statements[-1], marks[key]), raised=True)


def _roll_back_probe(database: Database) -> bool:
    """Return whether a transaction is open. Outside one, the server forgets a savepoint immediately.

    MySQL has no `@@in_transaction`, and not every driver exposes the status flags.
    """
    try:
        database.execute("ROLLBACK TO SAVEPOINT ticketing_probe", {})
    except Exception as error:
        if getattr(error, "orig", error).args[:1] != (_NO_SUCH_SAVEPOINT,):
            raise
        return False
    return True
