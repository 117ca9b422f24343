"""Fencing on blocking database connections."""

from ticketing.fencing.adapters import _django, adapt, is_django
from ticketing.fencing.adapters._base import Options, run_now
from ticketing.fencing.marks import TABLE, Marks, TicketLike


def create_marks(connection: object, *, table: str = TABLE) -> None:
    """Create the marks table if it is missing. The caller commits.

    Call this once during setup, or use `marks_schema` in a migration. Concurrent calls can collide on PostgreSQL,
    and MySQL commits any open transaction.

    Args:
        connection: Any connection that `advance_mark` accepts.
        table: An unquoted table name, optionally with a schema.

    Raises:
        ValueError: The table name is invalid, or a session has several possible databases.
        TypeError: The driver or database is not supported.

    """
    run_now(adapt(connection, Options(table=table)).create_marks)


def advance_mark(
    connection: object,
    key: str,
    token: int,
    *,
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
) -> None:
    """Check a fencing token against the key's mark, and raise the mark to it.

    Call this first in the transaction that it protects. It blocks other writers of the key until that transaction
    finishes. An equal token passes, so one ticket can write several times. It never commits. The transaction may be
    a framework's, which began before the lock and commits after its release. Read your data after this call.

    Args:
        connection: A sqlite3, psycopg, psycopg2, PyMySQL or mysqlclient connection, Django's `connection` or
            `connections[alias]`, or a SQLAlchemy `Connection`, `Session` or `scoped_session`.
        key: `ticket.key`.
        token: `ticket.token`.
        table: The marks table.
        idle_timeout: Seconds after which PostgreSQL or MariaDB ends the session if this transaction sends nothing.
            Without a limit, a frozen holder blocks later ones, so prefer `advance_marks`, which knows the lease.
            MariaDB keeps the setting for the session. SQLite ignores it. At most 86,400, or `math.inf` for none.
            A test's transaction, such as that of Django's `TestCase`, gets no limit.
        reread: Required for a SQLAlchemy session that holds loaded values, as for `fenced_transaction`. True loads
            them again after the mark, which MySQL and MariaDB refuse at `REPEATABLE READ`. False keeps them.
            The objects of the same ticket's previous transaction need no choice.

    Raises:
        StaleTokenError: A later holder has written. Roll back.
        StaleSnapshotError: A MySQL transaction read before an earlier holder committed. Roll back and repeat it.
        NoTransactionError: The connection is in autocommit mode and has no open transaction.
        ValueError: An argument is invalid, a session has several possible databases or needs `reread`, or MySQL got
            `idle_timeout`.
        TypeError: The driver or database is not supported.

    """
    run_now(
        adapt(connection, Options(table=table, reread=reread)).join,
        Marks([key], token, table, idle_timeout, shared=False),
    )


def check_mark(
    connection: object,
    key: str,
    token: int,
    *,
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
) -> None:
    """Check a reader's fencing token against the key's mark, and leave the mark as it is.

    Call this first in a transaction that reads under a shared lock. It blocks writers of the key until that
    transaction finishes. It takes the arguments of `advance_mark`, and raises the same errors.
    """
    run_now(
        adapt(connection, Options(table=table, reread=reread)).join,
        Marks([key], token, table, idle_timeout, shared=True),
    )


def advance_marks(
    connection: object,
    ticket: TicketLike,
    *,
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
) -> None:
    """Call `advance_mark` for everything that a ticket holds: a key, each key of a set, or each permit's slot.

    For a reader's ticket it calls `check_mark`. It takes the same connections and raises the same errors. After an
    error, roll back to restore all the marks.

    On PostgreSQL, the default `idle_timeout` is the ticket's lease, or the server's own limit if that is stricter.
    """
    run_now(
        adapt(connection, Options(table=table, reread=reread)).join, Marks.of(ticket, table, idle_timeout)
    )


def is_fenced(connection: object) -> bool:
    """Return whether a Django connection is in a fenced transaction, so that a router can keep its reads off a replica.

    That is the case inside a fenced block, and from `advance_marks` until the outermost `atomic` block ends. If that
    block is a function's decorator, later calls of the function on this connection count from their start.
    This sends nothing to the database.

    Args:
        connection: Django's `connection` or `connections[alias]`.

    Raises:
        TypeError: The connection is not Django's.

    """
    if not is_django(connection):
        raise TypeError(
            f"cannot tell whether a {type(connection).__name__} is fenced, because only Django's connections are"
            " tracked; pass django.db.connection or connections[alias]"
        )
    return _django.is_fenced(connection)
