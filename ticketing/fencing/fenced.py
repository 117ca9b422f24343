"""`fenced_transaction`: lock, begin, advance the marks, run the body, commit and release.

docs/guides/fencing.md states the invariant, under "What the block guarantees". Each form is a generator, in which the
transaction lies inside an ordinary block of the lock. Closing the generator therefore rolls back and then releases.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
)
from dataclasses import replace
from types import TracebackType
from typing import Any, NamedTuple, TypeVar, overload

from ticketing.client.errors import LeaseLost, TicketError
from ticketing.client.fake_ticket import FakeTicket
from ticketing.client.lock import Lock
from ticketing.client.system.futures import running_loop
from ticketing.client.system.with_statement import WithStatement, entering_statement, guarded_exit
from ticketing.client.ticket import Ticket
from ticketing.fencing.adapters import adapt, adapt_async
from ticketing.fencing.adapters._base import Adapter, AsyncAdapter, Options
from ticketing.fencing.adapters.failures import (
    LOGGER,
    is_database_error,
    raise_hidden_signal,
)
from ticketing.fencing.borrowing import Borrower
from ticketing.fencing.marks import TABLE, Marks, StaleTokenError, checked_table, idle_milliseconds
from ticketing.fencing.shield import Shield

C = TypeVar("C")

_NO_ROLLBACK = "could not be rolled back, so its connection was closed"
_NO_RELEASE = "is committed, but its release failed"

_abandoned: set[asyncio.Future[None]] = set()
"""Blocks that are being rolled back after a signal. The event loop keeps only weak references to its tasks."""


@overload
def fenced_transaction(
    lock: Lock | FakeTicket,
    connection: object,
    *,
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
    commit_guard: bool = True,
) -> AbstractContextManager[Ticket]: ...
@overload
def fenced_transaction(
    lock: Lock | FakeTicket,
    *,
    connect: Callable[[], AbstractContextManager[C]],
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
    commit_guard: bool = True,
) -> AbstractContextManager[tuple[C, Ticket]]: ...
def fenced_transaction(
    lock: Lock | FakeTicket,
    connection: object = None,
    *,
    connect: Callable[[], AbstractContextManager[Any]] | None = None,
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
    commit_guard: bool = True,
) -> AbstractContextManager[Any]:
    """Return a `with` block that runs one fenced transaction under a lock.

    With `connection`, the block yields the ticket. With `connect`, it yields `(connection, ticket)`.

    The block returns if the transaction committed, and raises if it did not. Only an interrupted commit, such as one
    whose connection breaks, leaves the outcome unknown. The block does not wait for the answer to the release.
    The exception of a signal handler always reaches you, even if it comes just after the commit.

    Every task or thread that uses the connection must end before the block does. A later write is neither fenced nor
    rolled back, and `asyncio.gather` leaves its other tasks running when one fails.

    Django's `on_commit` callbacks and SQLAlchemy's `after_commit` hooks run before the release, so they must not wait
    for the same lock. The block logs their errors, because the commit stands.

    Tests can run the block inside Django's `TestCase`, or on a SQLAlchemy session with
    `join_transaction_mode="create_savepoint"`.

    Args:
        lock: The result of `broker.lock`, `lock_all` or `semaphore`. All its options apply except `confirm_release`.
            A re-entrant lock leaves the release to its outer block. A unit test can pass a `FakeTicket`.
        connection: Any connection that `advance_mark` accepts. It must not be in a transaction.
        connect: Instead of `connection`, a function that returns a context manager for one, such as `pool.connection`,
            `pool.acquire`, `engine.connect` or a `sessionmaker`. The block calls it after the grant, so a waiter holds
            no connection. The key stays locked during a wait for the pool, so give the pool a timeout.
            The function must not begin a transaction, as `engine.begin` does.
        table: The marks table.
        idle_timeout: Seconds, as for `advance_mark`. The block also accepts it on MySQL, and restores the limit.
        reread: With True, the block rereads the columns that a SQLAlchemy session has loaded, after the marks. It
            leaves collections, versioned objects and mutable values such as plain JSON as they are, and logs a
            warning once for each. With False, it neither reads nor changes an object, so refresh what you need.
            The default is like True, but warns once for each attribute that it replaces, and once for 200 objects
            or more. It also keeps, with a warning, a value that the database only stores in another form, such as a
            float in a `Numeric` column. In Django, query again inside the block.
        commit_guard: On asyncpg, psycopg and psycopg2, a cursor makes the server refuse a commit in the body.
            With False there is no cursor, and the block reports such a commit afterwards. Other drivers ignore this.
            psycopg2 with autocommit ignores `commit()` and `rollback()` in the body unless this is False.

    Raises:
        TicketError: The lock was not acquired. `LeaseLost` means that the lease ended before the commit. If the
            database found that out, the error is also a `StaleTokenError`.
        NoTransactionError: The transaction failed or ended inside the block, as after Django's `set_rollback(True)`,
            or SQLAlchemy is in `AUTOCOMMIT` mode. Leave the commit and the rollback to the block. Most drivers
            refuse a `commit()` in the body, with this error or their own. sqlite3 cannot.
        ValueError: The connection is already in a transaction, or an argument is invalid.
        TypeError: The lock, the driver or the database is not supported.

    """
    call = _Call(connection, connect, table, idle_timeout, Options(reread, commit_guard, connect is not None))
    return _Block(_steps(_unconfirmed(lock), call.checked()))


@overload
def fenced_transaction_async(
    lock: Lock | FakeTicket,
    connection: object,
    *,
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
    commit_guard: bool = True,
) -> AbstractAsyncContextManager[Ticket]: ...
@overload
def fenced_transaction_async(
    lock: Lock | FakeTicket,
    *,
    connect: Callable[[], AbstractAsyncContextManager[C]],
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
    commit_guard: bool = True,
) -> AbstractAsyncContextManager[tuple[C, Ticket]]: ...
def fenced_transaction_async(
    lock: Lock | FakeTicket,
    connection: object = None,
    *,
    connect: Callable[[], AbstractAsyncContextManager[Any]] | None = None,
    table: str = TABLE,
    idle_timeout: float | None = None,
    reread: bool | None = None,
    commit_guard: bool = True,
) -> AbstractAsyncContextManager[Any]:
    """Like `fenced_transaction`, for `async with` and any connection that `advance_mark_async` accepts.

    A cancellation before the commit rolls back. One during the commit takes effect at the task's next `await` after
    the block, unless the database does not answer within 10 s of the cancellation. The commit is then interrupted,
    and its outcome is unknown.

    Put `asyncio.timeout` directly around the block, and use `connect`. If the timeout also encloses a session or
    connection of your own, it can expire in that exit, and raise `TimeoutError` for a transaction that is committed.
    """
    call = _Call(connection, connect, table, idle_timeout, Options(reread, commit_guard, connect is not None))
    return _AsyncBlock(_async_steps(_unconfirmed(lock), call.checked()))


class _Call(NamedTuple):
    """A block's arguments, apart from its lock."""

    connection: object
    connect: Callable[[], Any] | None
    table: str
    idle_timeout: float | None
    options: Options

    def checked(self) -> _Call:
        """Refuse bad arguments before anything is locked."""
        if (self.connection is None) == (self.connect is None):
            raise TypeError(
                "cannot choose the fenced transaction's connection; pass exactly one of connection and connect"
            )
        if not (self.connect is None or callable(self.connect)):
            raise TypeError(
                f"cannot call the {type(self.connect).__name__} that was passed as connect; pass a function without"
                " calling it, such as connect=pool.acquire, pool.connection or engine.connect"
            )
        for name, value in self.options._asdict().items():
            if not (isinstance(value, bool) or (name == "reread" and value is None)):
                raise ValueError(f"invalid {name} {value!r}; pass True or False")
        checked_table(self.table)
        idle_milliseconds(self.idle_timeout)
        return self


def _unconfirmed(lock: object) -> Lock | FakeTicket:
    """Return a lock that does not wait for its release."""
    if isinstance(lock, FakeTicket):
        return lock
    if not isinstance(lock, Lock):
        raise TypeError(
            f"cannot lock with a {type(lock).__name__}; pass broker.lock(key), or call advance_marks in your own"
            " transaction if you hold a ticket already"
        )
    return Lock(lock._get_runtime, lock._keys, replace(lock._options, confirm_release=False))


class _StaleLeaseError(StaleTokenError, LeaseLost):
    """A stale token proves that the lease is lost, so one `except TicketError` must match it too."""

    def __init__(self, key: str, token: int, mark: int | None) -> None:
        self.key, self.token, self.mark = key, token, mark
        self.args = (key, token, mark)  # for pickle
        self.message = str(self)


def _require_lease(ticket: Ticket) -> None:
    if ticket.lost:
        raise LeaseLost(
            f"the lease of {ticket.key!r} (token {ticket.token}) was lost before the commit, so the transaction was"
            " rolled back; run the block again"
        )


def _log(ticket: Ticket, what: str, error: BaseException) -> None:
    if not isinstance(error, LeaseLost):  # The lock's own block logs that.
        text = "the fenced transaction of %r %s: %s"
        logger = LOGGER if isinstance(ticket, FakeTicket) else ticket._runtime.settings.logger
        logger.warning(text, ticket.key, what, repr(error))


# --- Blocking code


def _steps(lock: Lock | FakeTicket, call: _Call) -> Generator[Any]:
    borrower, handled = Borrower(), sys.exception()
    adapter: Any = None if call.connect else _idle(call.connection, call)
    try:
        with lock as ticket:
            result: object = ticket
            if call.connect:
                connection = borrower.take(call.connect)
                adapter, result = _idle(connection, call), (connection, ticket)
                _require_lease(ticket)
            elif not adapter.joins_late_transaction:
                adapter.require_idle()  # Other code may have used the connection during the wait.
            try:
                _start(adapter, Marks.of(ticket, call.table, call.idle_timeout, in_block=True))
                yield result
                _require_lease(ticket)
                adapter.prepare()
                _require_lease(ticket)
                adapter.commit()
            except BaseException:
                try:
                    adapter.abort()
                except BaseException as error:
                    if not is_database_error(error):
                        # A signal handler raised, perhaps before the rollback.
                        adapter.abort()
                        raise
                    _log(ticket, _NO_ROLLBACK, error)
                raise
    except BaseException as error:
        if not (adapter and adapter.committed and isinstance(error, TicketError)):
            if adapter and adapter.committed:
                error.add_note("The fenced transaction is committed.")
            borrower.give_back(error)
            raise_hidden_signal(error, handled)
            raise
        _log(ticket, _NO_RELEASE, error)  # type: ignore[possibly-undefined]
    borrower.give_back(None)


def _idle(connection: object, call: _Call) -> Adapter:
    adapter = adapt(connection, call.table)
    adapter.options = call.options
    adapter.require_idle()
    return adapter


def _start(adapter: Adapter, marks: Marks) -> None:
    try:
        adapter.start(marks)
    except StaleTokenError as stale:
        raise _StaleLeaseError(*stale.args) from None


class _Block:
    """Like `contextmanager`, but it also ends the block if a signal handler raises in the entry or the exit."""

    def __init__(self, steps: Generator[Any]) -> None:
        self._steps = steps
        self._manager = contextmanager(lambda: steps)()
        self._used = False

    def __enter__(self) -> Any:
        statement = entering_statement()
        _refuse_reuse(self)
        try:
            if statement is not None:
                statement.undo, statement.subject = _Block._abandon, self
            return self._manager.__enter__()
        except BaseException:
            self._abandon()
            raise

    def _abandon(self) -> None:
        self._steps.close()

    def _exit(self, statement: WithStatement, kind: Any, error: BaseException | None, trace: Any) -> None:
        try:
            self._manager.__exit__(kind, error, trace)
        except BaseException:
            self._abandon()
            raise
        finally:
            statement.watch = None

    @guarded_exit(_exit)
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._exit(WithStatement(), kind, error, trace)


def _refuse_reuse(block: _Block | _AsyncBlock) -> None:
    if block._used:
        raise RuntimeError("cannot enter a fenced transaction twice; call the function again for each block")
    block._used = True


# --- asyncio


async def _async_steps(lock: Lock | FakeTicket, call: _Call) -> AsyncGenerator[Any]:
    borrower, shield = Borrower(), Shield()
    adapter: Any = None if call.connect else await _idle_async(call.connection, call)
    try:
        async with lock as ticket:
            result: object = ticket
            if call.connect:
                connection = await borrower.take_async(call.connect)
                adapter, result = await _idle_async(connection, call), (connection, ticket)
                _require_lease(ticket)
            else:
                await adapter.require_idle()
            try:
                await _start_async(
                    adapter, Marks.of(ticket, call.table, call.idle_timeout, in_block=True), shield
                )
                yield result
                _require_lease(ticket)
                await adapter.prepare()
                _require_lease(ticket)
                await shield.finish(adapter.commit)
            except BaseException:
                await _roll_back_async(adapter, ticket, shield)
                raise
    except BaseException as error:
        if not (adapter and adapter.committed and isinstance(error, TicketError | asyncio.CancelledError)):
            await borrower.give_back_async(error)
            raise
        if isinstance(error, asyncio.CancelledError):
            shield.cancellation = error
        else:
            _log(ticket, _NO_RELEASE, error)  # type: ignore[possibly-undefined]
    try:
        await borrower.give_back_async(None)
    except asyncio.CancelledError as cancellation:
        shield.cancellation = cancellation
    shield.cancel_later()


async def _idle_async(connection: object, call: _Call) -> AsyncAdapter:
    adapter = adapt_async(connection, call.table)
    adapter.options = call.options
    await adapter.require_idle()
    return adapter


async def _start_async(adapter: AsyncAdapter, marks: Marks, shield: Shield) -> None:
    try:
        await adapter.start(marks, shield)
    except StaleTokenError as stale:
        raise _StaleLeaseError(*stale.args) from None


async def _roll_back_async(adapter: AsyncAdapter, ticket: Ticket, shield: Shield) -> None:
    try:
        await shield.finish(adapter.abort)
    except Exception as error:
        _log(ticket, _NO_ROLLBACK, error)
    shield.raise_cancellation()


class _AsyncBlock:
    """The asyncio form of `_Block`. After a signal, a task rolls back and releases, because no caller can wait."""

    def __init__(self, steps: AsyncGenerator[Any]) -> None:
        self._steps = steps
        self._manager = asynccontextmanager(lambda: steps)()
        self._used = False

    async def __aenter__(self) -> Any:
        statement = entering_statement()
        _refuse_reuse(self)
        try:
            if statement is not None:
                statement.undo, statement.subject = _AsyncBlock._abandon, self
            return await self._manager.__aenter__()
        except BaseException:
            self._abandon()
            raise

    def _abandon(self) -> None:
        if self._steps.ag_frame is None or running_loop() is None:  # type: ignore[attr-defined]
            return
        _abandoned.add(closing := asyncio.ensure_future(self._steps.aclose()))
        closing.add_done_callback(_abandoned.discard)

    async def _aexit(
        self, statement: WithStatement, kind: Any, error: BaseException | None, trace: Any
    ) -> None:
        try:
            await self._manager.__aexit__(kind, error, trace)
        except BaseException:
            self._abandon()
            raise
        finally:
            statement.watch = None

    @guarded_exit(_aexit)
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._aexit(WithStatement(), kind, error, trace)
