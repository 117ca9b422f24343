"""The connection that a block takes from `connect` after the grant, lends to its body, and gives back.

Invariant: each call through the handle either ends before the block commits or rolls back, or never starts. Otherwise
a task that outlives the body could write without a mark, or into the transaction of the pool's next borrower. The one
exception is a hook that the commit or rollback itself runs, such as SQLAlchemy's `before_commit`.

The pool gets the connection after the release has started, so its context manager neither suppresses the block's error
nor adds one. It runs in the caller's task, where its context variables and cancel scopes belong.
"""

import asyncio
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AsyncExitStack
from functools import cache, partial, partialmethod
from inspect import iscoroutine
from typing import Any

from ticketing.client.system.futures import running_loop
from ticketing.fencing.adapters.drivers import is_a
from ticketing.fencing.adapters.failures import log_unless_signal
from ticketing.fencing.marks import NoTransactionError

_NOT_RETURNED = "the fenced transaction has ended, but its connection could not be closed or returned"
_POLL_S = 0.001
_HARMLESS = ("fetchone", "fetchmany", "fetchall", "close")
"""A cursor keeps these methods, and its special ones, because they run no statement."""
_SPECIAL = ("enter", "exit", "iter", "next", "contains", "aenter", "aexit", "aiter", "anext")
_PSYCOPG2_STATEMENTS = ("execute", "executemany", "callproc", "copy_from", "copy_to", "copy_expert")


class Loan:
    """Lends one connection, and the cursors and prepared statements that come from it."""

    def __init__(self, *, asynchronous: bool) -> None:
        self.ended = False
        """Whether the body has ended, so that every further call is refused."""
        self._asynchronous = asynchronous
        self._stack: AsyncExitStack | None = None
        self._running: dict[object, object] = {}
        """The thread or task of each call that has begun."""
        self._finisher: object = None
        """The thread or task that is running a step of the block, and with it the application's hooks."""

    async def take(self, connect: Callable[[], Any]) -> Any:
        """Open the connection."""
        self._stack = AsyncExitStack()
        if not self._asynchronous:
            return self._stack.enter_context(_manager(connect(), "__enter__", "with", "pool.connection"))
        manager = _manager(connect(), "__aenter__", "async with", "pool.acquire")
        return await self._stack.enter_async_context(manager)

    async def give_back(self, *, failed: bool) -> None:
        """Close the connection, or return it to its pool. If the block has `failed`, pass on the current exception."""
        self._finisher = None  # A signal can have interrupted `admitting_hooks`.
        try:
            if self._stack is not None:
                await self._stack.__aexit__(*(sys.exc_info() if failed else (None, None, None)))
        except Exception as failure:
            log_unless_signal(_NOT_RETURNED, failure)

    def lend(self, connection: Any) -> Any:
        """Return the handle. SQLAlchemy's `Connection` needs none, because it is closed at the block's end."""
        return connection if is_a(connection, "sqlalchemy", "Connection") else _Handle(connection, self)

    async def admitting_hooks(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step of the block. Its hooks may use the handle, although the body has ended."""
        try:
            self._finisher = self._caller()
            await step()
        finally:
            self._finisher = None

    def _caller(self) -> object:
        task = asyncio.current_task() if self._asynchronous and running_loop() else None
        return task or threading.get_ident()

    async def settle(self) -> None:
        """Wait for the calls that other threads or tasks have begun."""
        caller = self._caller()
        while set(self._running.copy().values()) - {caller}:
            if self._asynchronous:
                await asyncio.sleep(_POLL_S)
            else:
                time.sleep(_POLL_S)  # noqa: ASYNC251

    def _begin(self, call: object, caller: object) -> None:
        self._running[call] = caller
        if self.ended and self._finisher != self._caller():
            raise NoTransactionError(
                "cannot use the connection of a fenced transaction that has ended, because nothing would fence the"
                " statement; finish all work inside the block, with a loop or a TaskGroup instead of asyncio.gather"
            )

    def call(self, method: Callable[..., Any], /, *arguments: object, **options: object) -> Any:
        """Call a method of the driver, unless the loan has ended."""
        call = object()
        try:
            self._begin(call, threading.get_ident())
            result = method(*arguments, **options)
        finally:
            self._running.pop(call, None)
        return self._await(result) if iscoroutine(result) else self._wrap(result)

    async def _await(self, coroutine: Coroutine[Any, Any, Any]) -> Any:
        try:
            self._begin(coroutine, asyncio.current_task())
            return self._wrap(await coroutine)
        finally:
            self._running.pop(coroutine, None)
            coroutine.close()

    def _wrap(self, result: Any) -> Any:
        if is_a(result, "psycopg2.extensions", "cursor"):
            result.ticketing_loan = self
        elif hasattr(result.__class__, "executemany") and type(result) is not _Handle:
            return _Handle(result, self)
        return result


def _manager(result: Any, entry: str, statement: str, example: str) -> Any:
    if hasattr(result, entry):
        return result
    if iscoroutine(result):
        result.close()
    raise TypeError(
        f"cannot connect: `{statement}` does not accept the {type(result).__name__} that connect returned;"
        f" pass a function such as {example}, engine.connect or a sessionmaker"
    )


class _Handle:
    """Passes everything on to a connection, a session, a cursor or a prepared statement."""

    __slots__ = ("__weakref__", "_loan", "_target")

    def __init__(self, target: Any, loan: Loan) -> None:
        object.__setattr__(self, "_target", target)
        object.__setattr__(self, "_loan", loan)

    @property  # type: ignore[misc]
    def __class__(self) -> Any:
        return self._target.__class__

    def __repr__(self) -> str:
        return f"<lent {self._target!r}>"

    def __setattr__(self, name: str, value: object) -> None:
        self._loan.call(setattr, self._target, name, value)

    def __getattr__(self, name: str) -> Any:
        target, value = self._target, getattr(self._target, name)
        is_method = callable(getattr(target.__class__, name, None)) and not isinstance(value, type)
        if not is_method or (name in _HARMLESS and hasattr(target, "fetchone")):
            return value
        if name == "cursor" and is_a(target, "psycopg2.extensions", "connection"):
            value = partial(_psycopg2_cursor, target)
        return partial(self._loan.call, value)

    def _special(self, name: str, *arguments: object) -> Any:
        method = getattr(self._target, name)
        return self._loan.call(method) if name.endswith("enter__") else method(*arguments)


for _name in _SPECIAL:
    setattr(_Handle, f"__{_name}__", partialmethod(_Handle._special, f"__{_name}__"))


def _psycopg2_cursor(
    connection: Any, name: object = None, cursor_factory: Any = None, *arguments: object, **options: object
) -> Any:
    """Return a real cursor, because psycopg2's helpers in C accept no stand-in."""
    kind = cursor_factory or connection.cursor_factory or sys.modules["psycopg2.extensions"].cursor
    return connection.cursor(name, _revocable(kind), *arguments, **options)


@cache
def _revocable(kind: Any) -> type:
    def run(cursor: Any, name: str, /, *arguments: object, **options: object) -> Any:
        return cursor.ticketing_loan.call(getattr(kind, name), cursor, *arguments, **options)

    return type(kind.__name__, (kind,), {name: partialmethod(run, name) for name in _PSYCOPG2_STATEMENTS})
