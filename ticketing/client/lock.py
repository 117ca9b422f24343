"""`broker.lock()`: a context manager and decorator that retries lost requests and reports lost leases.

Invariants:

1. One call has at most one request that can still be granted. It sends a new one only after the server has refused
   the previous one or confirmed its cancel.
2. A block that ends without an exception held its lease throughout, as far as the client can know.
3. Cancellation is a plain `CancelledError`, and `cancel_on_loss` absorbs only the cancellation that it caused.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import os
import re
import string
import threading
from collections.abc import Callable
from dataclasses import dataclass
from types import TracebackType
from typing import Any, NamedTuple, TypeVar, cast

from ticketing.client import arguments
from ticketing.client.acquire import acquire
from ticketing.client.errors import (
    Indeterminate,
    IndeterminateCancelledError,
    LeaseLost,
    LockTimeout,
    TicketError,
)
from ticketing.client.futures import running_loop
from ticketing.client.net.dispatcher import Dispatcher
from ticketing.client.net.requests import UNANSWERED, Retryable
from ticketing.client.net.retries import RETRY_NS
from ticketing.client.runtime import Runtime
from ticketing.client.ticket import Ticket
from ticketing.protocol.fields import WAIT_MAX, escaped
from ticketing.units import SECOND

F = TypeVar("F", bound=Callable[..., Any])
GetRuntime = Callable[[asyncio.AbstractEventLoop | None], Runtime]


class LockOptions(NamedTuple):
    """The validated arguments of `TicketBroker.lock`."""

    wait_ns: int
    lease_s: int
    budget_ns: int
    extend_ns: int
    cancel_on_loss: bool
    on_retry: Callable[[TicketError], object] | None


class _Acquisition:
    """The requests of one call, which share one deadline."""

    def __init__(self, keep_alive: object, runtime: Runtime, key: bytes, options: LockOptions) -> None:
        self._keep_alive = keep_alive
        self._runtime = runtime
        self._key = key
        self._options = options
        self._deadline_ns = 0
        self._cancels: list[Retryable] = []

    async def attempt(self, dispatcher: Dispatcher) -> Ticket | TicketError:
        """Return a ticket, or an error after which the caller should attempt again. Raise any other error."""
        options = self._options
        if self._cancels:
            await self._confirm(dispatcher, self._cancels.pop())
        now = dispatcher.clock()
        self._deadline_ns = self._deadline_ns or now + options.wait_ns
        while (left_ns := self._deadline_ns - now) > 0 or not options.wait_ns:
            wait_ns = min(left_ns, WAIT_MAX * SECOND)
            try:
                lease = await acquire(
                    dispatcher, self._key, wait_ns, options.lease_s, options.budget_ns, self._cancels
                )
            except LockTimeout:
                if wait_ns == options.wait_ns:
                    raise
                if wait_ns == left_ns:
                    break
                now = dispatcher.clock()
            except Indeterminate as error:
                if not self._cancels or dispatcher.closing or dispatcher.clock() >= self._deadline_ns:
                    raise
                return error
            else:
                return Ticket(self._keep_alive, self._runtime, lease, options.extend_ns)
        problems = "" if dispatcher.pool.is_ready else dispatcher.pool.describe_problems()
        raise LockTimeout(
            f"'{escaped(self._key)}' was not granted within {options.wait_ns / SECOND:g} s{problems}"
        )

    async def _confirm(self, dispatcher: Dispatcher, cancel: Retryable) -> None:
        """Repeat the cancel of a lost request until the leader answers it, even through a long outage."""
        while cancel.outcome in (None, UNANSWERED):
            now = dispatcher.clock()
            cancel = cancel.copy(min(now + RETRY_NS, self._deadline_ns))
            hopeless = now >= self._deadline_ns or dispatcher.closing or dispatcher.pool.refusal
            if hopeless or not dispatcher.retries.add(cancel):
                raise Indeterminate(
                    f"no response to the acquire of '{escaped(self._key)}' or to its cancel; "
                    f"the key may be held until its lease expires{dispatcher.pool.describe_problems()}"
                )
            await cancel.wait(dispatcher.loop)


def _discard(result: Ticket | TicketError) -> None:
    if isinstance(result, Ticket):
        result.close()


class _LossWatcher:
    """Cancels the current task when a lease is lost."""

    def __init__(self, ticket: Ticket) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._earlier_cancels = task.cancelling()
        self._fired = False
        self._watcher = asyncio.create_task(self._watch(ticket), name="ticketing loss watcher")

    async def _watch(self, ticket: Ticket) -> None:
        if await ticket.lost and ticket.lost_while_held:
            self._fired = self._task.cancel()

    def stop(self) -> bool:
        """Stop watching. Return whether this watcher, and nobody else, cancelled the task."""
        if not self._watcher.get_loop().is_closed():
            self._watcher.cancel()
        return self._fired and self._task.uncancel() <= self._earlier_cancels


@dataclass(eq=False)
class _Block:
    caller: object
    pid: int
    ticket: Ticket
    watcher: _LossWatcher | None

    def report_loss(self, error: BaseException | None) -> None:
        """Raise `LeaseLost` if the lease was lost, or attach a note if the block raised its own error."""
        if not self.ticket.lost_while_held or self.pid != os.getpid():
            return
        text = (
            f"the lease of {self.ticket.key!r} (token {self.ticket.token}) was lost inside the block, so another "
            "client may have held the lock; check any writes that were not fenced"
        )
        if error is None:
            raise LeaseLost(text)
        error.add_note(text)


class Lock:
    """A key with its options, created by `TicketBroker.lock`. It can be reused and shared, but is not re-entrant."""

    def __init__(self, get_runtime: GetRuntime, key: str | Callable[..., str], options: LockOptions) -> None:
        self._get_runtime = get_runtime
        self._key = key
        self._options = options
        self._blocks: list[_Block] = []
        """Usually at most one. A block that has lost its lease can overlap with the next."""

    def __repr__(self) -> str:
        return f"<Lock {self._key!r}>"

    async def acquire(self) -> Ticket:
        """Wait for the lock without entering a block. The ticket behaves like one from `TicketBroker.acquire`."""
        runtime, acquisition = self._begin(asyncio.get_running_loop())
        try:
            while isinstance(result := await runtime.call(acquisition.attempt, _discard), TicketError):
                if self._options.on_retry is not None:
                    self._options.on_retry(result)
        except IndeterminateCancelledError as error:
            # anyio recognizes its own cancellation by the original arguments.
            raise asyncio.CancelledError(*(error.__cause__ or error).args) from None
        return result

    def acquire_sync(self) -> Ticket:
        """Blocking form of `acquire`."""
        runtime, acquisition = self._begin(None)
        while isinstance(result := runtime.call_sync(acquisition.attempt, _discard), TicketError):
            if self._options.on_retry is not None:
                self._options.on_retry(result)
        return result

    def _begin(self, loop: asyncio.AbstractEventLoop | None) -> tuple[Runtime, _Acquisition]:
        key = arguments.key_bytes(self._key)
        runtime = self._get_runtime(loop)
        # `get_runtime` references the broker, which must outlive the ticket.
        return runtime, _Acquisition(self._get_runtime, runtime, key, self._options)

    def __enter__(self) -> Ticket:
        self._refuse_cancel_on_loss()
        ticket = self.acquire_sync()
        self._blocks.append(_Block(_caller(), os.getpid(), ticket, None))
        return ticket.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        block = self._pop_block()
        try:
            block.ticket.__exit__(kind, error, trace)
        except TicketError:
            block.report_loss(error)
            raise
        block.report_loss(error)

    async def __aenter__(self) -> Ticket:
        ticket = await self.acquire()
        watcher = _LossWatcher(ticket) if self._options.cancel_on_loss else None
        self._blocks.append(_Block(_caller(), os.getpid(), ticket, watcher))
        return await ticket.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        block = self._pop_block()
        if block.watcher is not None and block.watcher.stop() and isinstance(error, asyncio.CancelledError):
            # The cluster may be unreachable, so do not delay the error by waiting for the release.
            block.ticket.close()
            block.report_loss(None)
        try:
            await block.ticket.__aexit__(kind, error, trace)
        except TicketError:
            block.report_loss(error)
            raise
        block.report_loss(error)

    def _pop_block(self) -> _Block:
        # Frameworks may leave a block in another thread or task than the one that entered it.
        caller, blocks = _caller(), list(self._blocks)
        block = next((each for each in reversed(blocks) if each.caller == caller), blocks[0])
        self._blocks.remove(block)
        return block

    def _refuse_cancel_on_loss(self) -> None:
        if self._options.cancel_on_loss:
            problem = "blocking code cannot be cancelled; use `async with`, or check `ticket.lost`"
            raise arguments.invalid("cancel_on_loss", True, "False in blocking code", problem)

    def __call__(self, function: F) -> F:
        """Decorate a function or coroutine function so that each call holds the lock."""
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            problem = "a generator would run after the lock is released; use a `with` block inside it"
            raise arguments.invalid("function", function, "a function or coroutine function", problem)
        key_for = self._key if callable(self._key) else _key_template(self._key, function)

        @functools.wraps(function)
        async def locked_async(*args: Any, **kwargs: Any) -> Any:
            async with Lock(self._get_runtime, key_for(*args, **kwargs), self._options):
                return await function(*args, **kwargs)

        @functools.wraps(function)
        def locked(*args: Any, **kwargs: Any) -> Any:
            with Lock(self._get_runtime, key_for(*args, **kwargs), self._options):
                result = function(*args, **kwargs)
            if inspect.iscoroutine(result):
                result.close()
                problem = "it returned a coroutine, which would run without the lock; decorate the `async def` itself"
                raise arguments.invalid("function", function, "a function or coroutine function", problem)
            return result

        if inspect.iscoroutinefunction(function):
            return cast("F", locked_async)
        self._refuse_cancel_on_loss()
        return cast("F", locked)


def _caller() -> object:
    loop = running_loop()
    return (loop and asyncio.current_task(loop)) or threading.get_ident()


def _key_template(template: str, function: Callable[..., object]) -> Callable[..., str]:
    """Return a function that formats the key from the arguments of a call. Unknown fields are refused now."""
    signature = inspect.signature(function)
    allowed = f"a format string whose fields are among ({', '.join(signature.parameters)})"
    try:
        fields = [field for _, field, _, _ in string.Formatter().parse(template) if field is not None]
    except (TypeError, ValueError) as error:
        raise arguments.invalid("key", template, allowed, f"{error}: {template!r}") from None
    if any(re.split(r"[.\[]", field)[0] not in signature.parameters for field in fields):
        raise arguments.invalid("key", template, allowed, f"expected {allowed}, not {template!r}")

    def key_for(*args: object, **kwargs: object) -> str:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return template.format_map(bound.arguments)

    return key_for
