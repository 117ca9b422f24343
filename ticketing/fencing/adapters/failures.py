"""The errors that all adapters raise or tell apart."""

from __future__ import annotations

import inspect
import logging
from itertools import pairwise
from traceback import walk_tb

from ticketing.fencing.marks import (
    NoTransactionError,
)

LOGGER = logging.getLogger("ticketing.client")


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


def is_from_signal_handler(error: BaseException) -> bool:
    """Whether a signal handler raised this. Python calls one with a number and the frame that it interrupts."""
    for (interrupted, _), (frame, _) in pairwise(walk_tb(error.__traceback__)):
        names, rest, _, values = inspect.getargvalues(frame)
        extra = values.get(rest or "")
        arguments = [*map(values.get, names), *(extra if type(extra) is tuple else ())]
        if any(second is interrupted and isinstance(first, int) for first, second in pairwise(arguments)):
            return True
    return False


def log_unless_signal(text: str, error: Exception) -> None:
    """Log an error that the caller would take for a failed commit. Raise it if it is a signal handler's."""
    if is_from_signal_handler(error):
        raise error
    LOGGER.error(text, exc_info=error)


def log_failed_callback(name: str, error: Exception) -> None:
    """Report the error of a callback that ran after the commit."""
    log_unless_signal(f"the fenced transaction is committed, but an {name} callback failed", error)
