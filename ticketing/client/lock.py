"""`broker.lock()`: a context manager and decorator that retries lost requests and reports lost leases.

Invariants, in addition to those of `lock_call`:

1. A block that ends without an exception held its lease throughout, as far as the client can know.
2. `cancel_on_loss` absorbs only the cancellation that it caused.
3. Re-entered blocks share one ticket, and the last of them to end releases it.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from types import TracebackType
from typing import Any, NoReturn, TypeVar, cast

from ticketing.client import arguments
from ticketing.client.blocks import Block, LossWatcher, OpenBlocks, calling_frame
from ticketing.client.decorator import Keys, decorate, is_async
from ticketing.client.errors import LeaseLost, TicketError
from ticketing.client.lock_call import GetRuntime, LockCall, LockOptions
from ticketing.client.ticket import Ticket, begin_nested_block, end_nested_block, note_origin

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
        return note_origin(await self._new_call(asyncio.get_running_loop()).run())

    def acquire_sync(self) -> Ticket:
        """Blocking form of `acquire`."""
        self._refuse_reentrant()
        return note_origin(self._new_call(None).run_sync())

    def _new_call(self, loop: asyncio.AbstractEventLoop | None) -> LockCall:
        keys = arguments.key_set(self._keys) if callable(self._keys) else self._keys
        raw = tuple(map(arguments.key_bytes, keys))
        # `get_runtime` references the broker.
        return LockCall(self._get_runtime, self._get_runtime(loop), raw, self._options)

    def __enter__(self) -> Ticket:
        if self._options.cancel_on_loss:
            _refuse_cancel_on_loss()
        call = self._new_call(None)
        ticket = call.reentered or call.run_sync()
        try:
            self._blocks.push(calling_frame(), ticket)
        except BaseException:  # Ctrl-C: no exit follows, and a shared lock would keep the ticket for ever
            if not call.reentered:
                ticket.close()
            raise
        return begin_nested_block(ticket) if call.reentered else ticket

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        block = self._blocks.pop(calling_frame())
        try:
            if not end_nested_block(block.ticket):
                block.ticket.__exit__(kind, error, trace)
        except TicketError:
            _report_loss(block, error)
            raise
        _report_loss(block, error)

    async def __aenter__(self) -> Ticket:
        call = self._new_call(asyncio.get_running_loop())
        ticket = call.reentered or await call.run()
        watcher = LossWatcher(ticket) if self._options.cancel_on_loss else None
        self._blocks.push(calling_frame(), ticket, watcher)
        return begin_nested_block(ticket) if call.reentered else await ticket.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        block = self._blocks.pop(calling_frame())
        nested = end_nested_block(block.ticket)
        if block.watcher is not None and block.watcher.stop() and isinstance(error, asyncio.CancelledError):
            # The cluster may be unreachable, so do not delay the error by waiting for the release.
            block.ticket.close()
            _report_loss(block, None)
        try:
            if not nested:
                await block.ticket.__aexit__(kind, error, trace)
        except TicketError:
            _report_loss(block, error)
            raise
        _report_loss(block, error)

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


def _report_loss(block: Block, error: BaseException | None) -> None:
    """Raise `LeaseLost` if the lease was lost, or attach a note if the block raised its own error."""
    if not block.ticket.lost_while_held or block.pid != os.getpid():
        return
    text = (
        f"the lease of {block.ticket.key!r} (token {block.ticket.token}) was lost inside the block, so another "
        "client may have held the lock; check any writes that were not fenced"
    )
    if error is None:
        raise LeaseLost(text)
    error.add_note(text)
