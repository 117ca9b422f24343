"""`broker.lock()`: a context manager and decorator that retries lost requests and reports lost leases.

Invariants, in addition to those of `lock_call`:

1. A block that ends without an exception held its lease throughout, as far as the client can know.
2. `cancel_on_loss` absorbs only the cancellation that it caused.
3. Re-entered blocks share one ticket, and the last of them to end releases it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from types import TracebackType
from typing import Any, NoReturn, TypeVar, cast

from ticketing.client import arguments
from ticketing.client.blocks import Block, LossWatcher, OpenBlocks
from ticketing.client.decorator import Keys, decorate, is_async
from ticketing.client.errors import TicketError
from ticketing.client.lock_call import GetRuntime, LockCall, LockOptions
from ticketing.client.ticket import Ticket, note_origin

F = TypeVar("F", bound=Callable[..., Any])


class Lock:
    """A key, key set or semaphore with its options. It can be reused and shared. Only a broker creates one."""

    def __init__(self, get_runtime: GetRuntime, keys: Keys, options: LockOptions) -> None:
        self._get_runtime = get_runtime
        self._keys = keys
        self._options = options
        self._blocks = OpenBlocks()

    def __repr__(self) -> str:
        return f"<Lock {self._keys!r}>"

    def __copy__(self) -> Lock:
        return self

    def __deepcopy__(self, memo: object) -> Lock:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "cannot pickle a Lock; pass its key, and call `broker.lock(key)` in the other process"
        )

    async def acquire(self) -> Ticket:
        """Wait for the lock without a block. Keep the ticket: it is extended until it is released or dropped."""
        self._refuse_reentrant()
        return note_origin(
            await LockCall(self._get_runtime, asyncio.get_running_loop(), self._keys, self._options).run()
        )

    def acquire_sync(self) -> Ticket:
        """Blocking form of `acquire`."""
        self._refuse_reentrant()
        return note_origin(LockCall(self._get_runtime, None, self._keys, self._options).run_sync())

    def __enter__(self) -> Ticket:
        if self._options.cancel_on_loss:
            _refuse_cancel_on_loss()
        call = LockCall(self._get_runtime, None, self._keys, self._options)
        ticket = call.reentered or call.run_sync()
        try:
            self._blocks.append(block := Block(ticket))
        except BaseException:  # Ctrl-C: no exit follows, and a shared lock would keep the ticket for ever
            if not call.reentered:
                ticket.close()
            raise
        if call.reentered:
            block.lease.nested_blocks += 1
        return ticket

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        block = self._blocks.end()
        try:
            if block.lease.nested_blocks:
                block.release_soon()
            else:
                block.ticket.__exit__(kind, error, trace)
        except TicketError:
            block.report_loss(error)
            raise
        except BaseException:  # Ctrl-C, perhaps before the release started
            block.release_soon()
            raise
        if block.lease.lost_while_held or not block.lease.released:
            block.report_loss(error)

    async def __aenter__(self) -> Ticket:
        call = LockCall(self._get_runtime, asyncio.get_running_loop(), self._keys, self._options)
        ticket = call.reentered or await call.run()
        self._blocks.append(
            block := Block(ticket, LossWatcher(ticket) if self._options.cancel_on_loss else None)
        )
        if call.reentered:
            block.lease.nested_blocks += 1
        return ticket

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        block = self._blocks.end()
        cancelled = (
            block.watcher is not None and block.watcher.stop() and isinstance(error, asyncio.CancelledError)
        )
        try:
            # After a loss the cluster may be unreachable, so do not delay the error by waiting for the release.
            if cancelled or block.lease.nested_blocks:
                block.release_soon()
            else:
                await block.ticket.__aexit__(kind, error, trace)
        except TicketError:
            block.report_loss(error)
            raise
        if block.lease.lost_while_held or not block.lease.released:
            block.report_loss(None if cancelled else error)

    def _refuse_reentrant(self) -> None:
        if self._options.reentrant:
            problem = (
                "releasing a reused ticket would end the outer lock too; use a `with` block or a decorator"
            )
            raise arguments.invalid("reentrant", True, "False with acquire()", problem)

    def __call__(self, function: F) -> F:
        """Decorate a function or coroutine function so that each call holds the lock.

        Raises:
            InvalidInputError: The function is a generator or a class. A call raises it too if it returns work that
                would continue without the lock, such as a generator, a coroutine or an unfinished future.

        """
        locked = decorate(function, self._keys, lambda keys: Lock(self._get_runtime, keys, self._options))
        if self._options.cancel_on_loss and not is_async(function):
            _refuse_cancel_on_loss()
        return cast("F", locked)


def _refuse_cancel_on_loss() -> NoReturn:
    problem = "blocking code cannot be cancelled; use `async with`, or check `ticket.lost`"
    raise arguments.invalid("cancel_on_loss", True, "False in blocking code", problem)
