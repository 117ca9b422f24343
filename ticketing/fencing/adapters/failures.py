"""The errors that all adapters raise or tell apart."""

from __future__ import annotations

import logging

from ticketing.fencing.marks import (
    NoTransactionError,
)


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


def is_database_error(error: BaseException) -> bool:
    """Tell a driver's or framework's error, by its standard class name, from that of a signal handler."""
    return not {"DatabaseError", "InterfaceError", "SQLAlchemyError"}.isdisjoint(
        [kind.__name__ for kind in type(error).__mro__]
    )


def log_failed_callback(name: str, error: Exception) -> None:
    """Log an error instead of raising it, because the caller would take it for a failed commit."""
    text = "the fenced transaction is committed, but an %s callback failed"
    logging.getLogger("ticketing.client").error(text, name, exc_info=error)
