"""`fenced_transaction`: lock, begin, advance the marks, run the body, commit and release.

docs/guides/fencing.md states the invariant, under "What the block guarantees". Each form is a generator, in which the
transaction lies inside an ordinary block of the lock. Closing the generator therefore rolls back and then releases.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Generator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
)
from dataclasses import replace
from types import TracebackType
from typing import Any

from ticketing.client.errors import LeaseLost, TicketError
from ticketing.client.lock import Lock
from ticketing.client.system.futures import running_loop
from ticketing.client.system.with_statement import WithStatement, entering_statement, guarded_exit
from ticketing.client.ticket import Ticket
from ticketing.fencing.adapters import adapt, adapt_async
from ticketing.fencing.adapters._base import AsyncAdapter
from ticketing.fencing.adapters.failures import (
    is_database_error,
)
from ticketing.fencing.marks import SQLITE, TABLE, Marks, StaleTokenError, idle_statements, marks_schema

PATIENCE_S = 10.0
"""How long a cancelled task waits for the database to answer a begin, commit or rollback."""

_abandoned: set[asyncio.Future[None]] = set()
"""Blocks that are being rolled back after a signal. The event loop keeps only weak references to its tasks."""


def fenced_transaction(
    lock: Lock, connection: object, *, table: str = TABLE, idle_timeout: float | None = None
) -> AbstractContextManager[Ticket]:
    """Return a `with` block that runs one fenced transaction under a lock, and yields the ticket.

    The block returns if the transaction committed, and raises if it did not. Only an interrupted commit, such as one
    whose connection breaks, leaves the outcome unknown. The block does not wait for the answer to the release.
    The exception of a signal handler always reaches you, even if it comes just after the commit.

    The block logs the error of Django's `on_commit` callback or SQLAlchemy's `after_commit` event, because the commit
    stands. Tests can run the block inside Django's `TestCase`, or on a SQLAlchemy session with
    `join_transaction_mode="create_savepoint"`.

    Args:
        lock: The result of `broker.lock`, `lock_all` or `semaphore`. All its options apply except `confirm_release`.
            A re-entrant lock leaves the release to its outer block.
        connection: Any connection that `advance_mark` accepts. It must not be in a transaction.
        table: The marks table.
        idle_timeout: Seconds, as for `advance_mark`.

    Raises:
        TicketError: The lock was not acquired. `LeaseLost` means that the lease ended before the commit. If the
            database found that out, the error is also a `StaleTokenError`.
        NoTransactionError: The transaction failed or ended inside the block, as after Django's `set_rollback(True)`,
            or SQLAlchemy is in `AUTOCOMMIT` mode. Leave the commit and the rollback to the block.
        ValueError: The connection is already in a transaction, or an argument is invalid.
        TypeError: The lock, the driver or the database is not supported.

    """
    return _Block(_steps(_checked(lock, table, idle_timeout), connection, table, idle_timeout))


def fenced_transaction_async(
    lock: Lock, connection: Any, *, table: str = TABLE, idle_timeout: float | None = None
) -> AbstractAsyncContextManager[Ticket]:
    """Like `fenced_transaction`, for `async with` and any connection that `advance_mark_async` accepts.

    A cancellation before the commit rolls back. One during the commit takes effect at the task's next `await` after
    the block, unless the database does not answer within 10 s of the cancellation. The commit is then interrupted,
    and its outcome is unknown.
    """
    return _AsyncBlock(_async_steps(_checked(lock, table, idle_timeout), connection, table, idle_timeout))


def _checked(lock: Lock, table: str, idle_timeout: float | None) -> Lock:
    """Refuse bad arguments before anything is locked, and return a lock that does not wait for its release."""
    if not isinstance(lock, Lock):
        raise TypeError(
            f"cannot lock with a {type(lock).__name__}; pass broker.lock(key), or call advance_marks in your own"
            " transaction if you hold a ticket already"
        )
    marks_schema(SQLITE, table)
    idle_statements(SQLITE, idle_timeout)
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
        ticket._runtime.settings.logger.warning(text, ticket.key, what, repr(error))


# --- Blocking code


def _steps(lock: Lock, connection: object, table: str, idle_timeout: float | None) -> Generator[Ticket]:
    adapter = adapt(connection, table)
    adapter.require_idle()
    try:
        with lock as ticket:
            try:
                adapter.begin()
                try:
                    adapter.start(Marks.of(ticket, table, idle_timeout))
                except StaleTokenError as stale:
                    raise _StaleLeaseError(*stale.args) from None
                yield ticket
                _require_lease(ticket)
                adapter.prepare()
                _require_lease(ticket)
                adapter.commit()
            except BaseException:
                try:
                    adapter.abort()
                except BaseException as failure:
                    if not is_database_error(failure):
                        # A signal handler raised, perhaps before the rollback.
                        adapter.abort()
                        raise
                    _log(ticket, "could not be rolled back, so close its connection", failure)
                raise
    except TicketError as error:
        if not adapter.committed:
            raise
        _log(ticket, "is committed, but its release failed", error)  # type: ignore[possibly-undefined]


class _Block:
    """Like `contextmanager`, but it also ends the block if a signal handler raises in the entry or the exit."""

    def __init__(self, steps: Generator[Ticket]) -> None:
        self._steps = steps
        self._manager = contextmanager(lambda: steps)()
        self._used = False

    def __enter__(self) -> Ticket:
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


async def _async_steps(
    lock: Lock, connection: Any, table: str, idle_timeout: float | None
) -> AsyncGenerator[Ticket]:
    adapter, shield = adapt_async(connection, table), _Shield()
    await adapter.require_idle()
    try:
        async with lock as ticket:
            try:
                await shield.finish(adapter.begin)
                shield.raise_cancellation()
                try:
                    await adapter.start(Marks.of(ticket, table, idle_timeout))
                except StaleTokenError as stale:
                    raise _StaleLeaseError(*stale.args) from None
                yield ticket
                _require_lease(ticket)
                await adapter.prepare()
                _require_lease(ticket)
                await shield.finish(adapter.commit)
            except BaseException:
                await _roll_back_async(adapter, ticket, shield)
                raise
    except asyncio.CancelledError as cancellation:
        if not adapter.committed:
            raise
        shield.cancellation = cancellation
    except TicketError as error:
        if not adapter.committed:
            raise
        _log(ticket, "is committed, but its release failed", error)  # type: ignore[possibly-undefined]
    shield.cancel_later()


async def _roll_back_async(adapter: AsyncAdapter, ticket: Ticket, shield: _Shield) -> None:
    try:
        await shield.finish(adapter.abort)
    except Exception as error:
        _log(ticket, "could not be rolled back, so close its connection", error)
    shield.raise_cancellation()


class _Shield:
    """Holds back the current task's cancellation while the database changes the transaction's state."""

    def __init__(self) -> None:
        self._earlier = task.cancelling() if (task := asyncio.current_task()) else 0
        self._running: asyncio.Future[None] | None = None
        self.cancellation: asyncio.CancelledError | None = None

    async def finish(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step to its end. A cancellation interrupts it only after `PATIENCE_S`."""
        if self._running is not None:
            await self._wait(self._running)  # It still runs if a signal handler raised during that step.
        self._running = asyncio.ensure_future(step())
        await self._wait(self._running)
        self._running.result()

    async def _wait(self, running: asyncio.Future[None]) -> None:
        limit = None
        while not running.done():
            if limit is None and self._is_cancelled():
                limit = running.get_loop().call_later(PATIENCE_S, running.cancel)
            try:
                await asyncio.wait([running])
            except asyncio.CancelledError as cancellation:
                self.cancellation = cancellation
        if limit is not None:
            limit.cancel()

    def _is_cancelled(self, task: asyncio.Task[Any] | None = None) -> bool:
        task = task or asyncio.current_task()
        return task is not None and task.cancelling() > self._earlier

    def raise_cancellation(self) -> None:
        """Raise the cancellation that was held back, if there is one."""
        if self.cancellation is not None:
            raise self.cancellation

    def cancel_later(self) -> None:
        """Repeat the cancellation at the task's next `await`, unless its sender withdraws it, as a timeout does."""
        if self.cancellation is None or (task := asyncio.current_task()) is None:
            return
        message = self.cancellation.args[:1]  # anyio recognizes its own cancellation by this

        def cancel() -> None:
            if self._is_cancelled(task) and task.cancel(*message):
                task.uncancel()  # The sender's request is counted already.

        task.get_loop().call_soon(cancel)


class _AsyncBlock:
    """The asyncio form of `_Block`. After a signal, a task rolls back and releases, because no caller can wait."""

    def __init__(self, steps: AsyncGenerator[Ticket]) -> None:
        self._steps = steps
        self._manager = asynccontextmanager(lambda: steps)()
        self._used = False

    async def __aenter__(self) -> Ticket:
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
