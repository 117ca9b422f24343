"""The errors that all adapters raise or tell apart."""

from __future__ import annotations

import inspect
import logging
from itertools import pairwise
from traceback import walk_tb
from types import FrameType
from typing import NoReturn

from ticketing.fencing.marks import (
    NoTransactionError,
)

LOGGER = logging.getLogger("ticketing.client")

END_IT_FIRST = "commit or roll back first; even a query can begin a transaction"
CONNECT_WITHOUT_BEGIN = (
    "pass a function that neither begins a transaction nor runs a query, such as connect=engine.connect instead of"
    " engine.begin, or connect=Session instead of Session.begin"
)


def require_idle(idle: bool, advice: str) -> None:
    """Raise `ValueError` unless the connection is outside a transaction."""
    if not idle:
        raise ValueError(
            "cannot begin a fenced transaction: the connection is already in a transaction, which would commit after"
            f" the lock is released; {advice}"
        )


def broken(cause: Exception | None = None) -> NoTransactionError:
    """Return the error for a transaction that did not last until the end of its block."""
    return NoTransactionError(
        "cannot commit the fenced transaction: it failed or ended inside the block; let database errors leave the"
        " block or catch them around a savepoint, and do not commit or roll back inside it. If your code did"
        " commit, its writes up to then may be stored"
        + (f". The database's error was {cause!r}" if cause else "")
    )


def refuse_commit() -> NoReturn:
    """Raise the error for a commit by the block's body."""
    raise NoTransactionError(
        "cannot commit inside a fenced transaction, because later writes would not be fenced; remove the commit, or"
        " flush the session instead. The block commits when it ends"
    )


def refuse_reconnect() -> NoReturn:
    """Raise the error for a reconnect by the block's body."""
    raise NoTransactionError(
        "cannot reconnect inside a fenced transaction, because later writes would not be fenced; run the block again"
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
    frames = [frame for frame, _ in walk_tb(error.__traceback__)]
    for frame in frames:
        names, rest, _, values = inspect.getargvalues(frame)
        extra = values.get(rest or "")
        arguments = [*map(values.get, names), *(extra if type(extra) is tuple else ())]
        if any(
            type(second) is FrameType and second in frames and isinstance(first, int)
            for first, second in pairwise(arguments)
        ):
            return True
    return False


def raise_hidden_signal(error: BaseException, handled: BaseException | None) -> None:
    """Raise a signal handler's exception if `error` comes from a driver's attempt to clean up after it.

    `handled` is the exception that the application was already handling when the block began.
    """
    earlier: BaseException | None = error
    while earlier is not None and earlier is not handled and is_database_error(earlier):
        earlier = earlier.__context__
    if (
        earlier is not None
        and earlier is not error
        and earlier is not handled
        and is_from_signal_handler(earlier)
    ):
        raise earlier from None


def log_unless_signal(text: str, error: Exception) -> None:
    """Log an error that the caller would take for a failed commit. Raise it if it is a signal handler's."""
    if is_from_signal_handler(error):
        raise error
    LOGGER.error(text, exc_info=error)


def log_failed_callback(name: str, error: Exception) -> None:
    """Report the error of a callback that ran after the commit."""
    log_unless_signal(f"the fenced transaction is committed, but an {name} callback failed", error)
