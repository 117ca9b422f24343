"""`broker.lock()`: a context manager and decorator that retries lost requests and reports lost leases.

Invariants:

1. One call has at most one request that can still be granted. It sends a new one only after the server has refused
   the previous one or confirmed its cancel.
2. A block that ends without an exception held its lease throughout, as far as the client can know.
3. Cancellation is a plain `CancelledError`, and `cancel_on_loss` absorbs only the cancellation that it caused.
4. Every request of a call carries the time at which the call first queued, so repeating it keeps its position.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import re
import string
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from types import FrameType, TracebackType
from typing import Any, TypeVar, cast

from ticketing.client import arguments
from ticketing.client.acquire import acquire, describe_keys
from ticketing.client.blocks import Block, LossWatcher, OpenBlocks
from ticketing.client.errors import (
    OUT_OF_SCOPE,
    AccessDenied,
    Indeterminate,
    IndeterminateCancelledError,
    LockTimeout,
    TicketError,
)
from ticketing.client.net.dispatcher import Dispatcher
from ticketing.client.net.requests import UNANSWERED, Claim, Retryable
from ticketing.client.net.retries import RETRY_NS
from ticketing.client.runtime import Runtime
from ticketing.client.ticket import Ticket
from ticketing.protocol.fields import WAIT_MAX
from ticketing.protocol.frames import DENIED
from ticketing.units import SECOND

F = TypeVar("F", bound=Callable[..., Any])
Key = str | Callable[..., str]
Keys = tuple[Key, ...] | Callable[..., Iterable[str]]
GetRuntime = Callable[[asyncio.AbstractEventLoop | None], Runtime]


@dataclass(slots=True)
class LockOptions:
    """The validated arguments of `TicketBroker.lock`."""

    limit: int
    wait_ns: int
    lease_s: int
    budget_ns: int
    extend_ns: int
    cancel_on_loss: bool
    on_retry: Callable[[TicketError], object] | None


class _Acquisition:
    """The requests of one call, which share one deadline."""

    def __init__(
        self, keep_alive: object, runtime: Runtime, keys: tuple[bytes, ...], options: LockOptions
    ) -> None:
        self._keep_alive = keep_alive
        self._runtime = runtime
        self._claim = Claim(keys, options.limit)
        self._options = options
        self._deadline_ns = 0

    async def attempt(self, dispatcher: Dispatcher) -> Ticket | TicketError:
        """Return a ticket, or an error for `on_retry` after which the caller attempts again. Raise other errors."""
        options, claim = self._options, self._claim
        while True:
            if claim.cancel is not None:
                await self._confirm(dispatcher, claim.cancel)
                claim.cancel = None
            now = dispatcher.recent_ns()
            self._deadline_ns = self._deadline_ns or now + options.wait_ns
            left_ns = self._deadline_ns - now
            if left_ns <= 0 and options.wait_ns:
                break
            wait_ns = min(left_ns, WAIT_MAX * SECOND)
            try:
                lease = await acquire(
                    dispatcher, claim.keys[0], wait_ns, options.lease_s, options.budget_ns, claim, now
                )
            except LockTimeout:
                if wait_ns == options.wait_ns:
                    raise
                if wait_ns == left_ns:
                    break
            except Indeterminate as error:
                if not self._may_retry(dispatcher):
                    raise
                if options.on_retry is not None:
                    return error
            else:
                return Ticket(self._keep_alive, self._runtime, lease, options.extend_ns)
        problems = "" if dispatcher.pool.is_ready else dispatcher.pool.describe_problems()
        raise LockTimeout(
            f"'{describe_keys(self._claim.keys)}' was not granted within {options.wait_ns / SECOND:g} s{problems}"
        )

    def _may_retry(self, dispatcher: Dispatcher) -> bool:
        return (
            self._claim.cancel is not None
            and not dispatcher.closing
            and dispatcher.clock() < self._deadline_ns
        )

    async def _confirm(self, dispatcher: Dispatcher, cancel: Retryable) -> None:
        """Repeat the cancel of a lost request until the leader answers it, even through a long outage."""
        if cancel in dispatcher.retries.open and cancel.deadline_ns <= self._deadline_ns:
            await cancel.wait(dispatcher.loop)
        while cancel.outcome in (None, UNANSWERED):
            now = dispatcher.clock()
            cancel = cancel.copy(min(now + RETRY_NS, self._deadline_ns))
            hopeless = now >= self._deadline_ns or dispatcher.closing or dispatcher.pool.refusal
            if hopeless or not dispatcher.retries.add(cancel):
                raise Indeterminate(
                    f"no response to the acquire of '{describe_keys(self._claim.keys)}' or to its cancel; "
                    f"the key may be held until its lease expires{dispatcher.pool.describe_problems()}"
                )
            await cancel.wait(dispatcher.loop)
        if cancel.outcome == DENIED:
            raise AccessDenied(f"cannot acquire '{describe_keys(self._claim.keys)}': {OUT_OF_SCOPE}")


def _discard(result: Ticket | TicketError) -> None:
    if isinstance(result, Ticket):
        result.close()


class Lock:
    """A key, key set or semaphore with its options. It can be reused and shared, but is not re-entrant."""

    def __init__(self, get_runtime: GetRuntime, keys: Keys, options: LockOptions) -> None:
        self._get_runtime = get_runtime
        self._keys = keys
        self._options = options
        self._blocks = OpenBlocks()

    def __repr__(self) -> str:
        return f"<Lock {self._keys!r}>"

    async def acquire(self) -> Ticket:
        """Wait for the lock without a block. Auto-extension runs until the caller releases the ticket."""
        runtime, acquisition = self._begin(asyncio.get_running_loop())
        try:
            while isinstance(result := await runtime.call(acquisition.attempt, _discard), TicketError):
                if self._options.on_retry is not None:
                    self._options.on_retry(result)
        except IndeterminateCancelledError as error:
            # anyio recognizes its own cancellation by the original arguments.
            raise asyncio.CancelledError(*(error.__cause__ or error).args) from None
        return result.__enter__()

    def acquire_sync(self) -> Ticket:
        """Blocking form of `acquire`."""
        runtime, acquisition = self._begin(None)
        while isinstance(result := runtime.call_sync(acquisition.attempt, _discard), TicketError):
            if self._options.on_retry is not None:
                self._options.on_retry(result)
        return result.__enter__()

    def _begin(self, loop: asyncio.AbstractEventLoop | None) -> tuple[Runtime, _Acquisition]:
        keys = tuple(
            map(arguments.key_bytes, arguments.key_set(self._keys) if callable(self._keys) else self._keys)
        )
        runtime = self._get_runtime(loop)
        # `get_runtime` references the broker, which must outlive the ticket.
        return runtime, _Acquisition(self._get_runtime, runtime, keys, self._options)

    def __enter__(self) -> Ticket:
        self._refuse_cancel_on_loss()
        ticket = self.acquire_sync()
        self._blocks.push(Block(_calling_frame(), ticket))
        return ticket

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        block = self._blocks.pop(_calling_frame())
        try:
            block.ticket.__exit__(kind, error, trace)
        except TicketError:
            block.report_loss(error)
            raise
        block.report_loss(error)

    async def __aenter__(self) -> Ticket:
        ticket = await self.acquire()
        watcher = LossWatcher(ticket) if self._options.cancel_on_loss else None
        self._blocks.push(Block(_calling_frame(), ticket, watcher))
        return await ticket.__aenter__()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        block = self._blocks.pop(_calling_frame())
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

    def _refuse_cancel_on_loss(self) -> None:
        if self._options.cancel_on_loss:
            problem = "blocking code cannot be cancelled; use `async with`, or check `ticket.lost`"
            raise arguments.invalid("cancel_on_loss", True, "False in blocking code", problem)

    def __call__(self, function: F) -> F:
        """Decorate a function or coroutine function so that each call holds the lock."""
        layers = (function, inspect.unwrap(function))
        if any(inspect.isgeneratorfunction(each) or inspect.isasyncgenfunction(each) for each in layers):
            problem = "a generator would run after the lock is released; use a `with` block inside it"
            raise arguments.invalid("function", function, "a function or coroutine function", problem)
        keys = self._keys
        parts = (
            [] if callable(keys) else [key if callable(key) else _key_template(key, function) for key in keys]
        )

        def keys_for(*args: Any, **kwargs: Any) -> Keys:
            return arguments.key_set(
                keys(*args, **kwargs) if callable(keys) else [part(*args, **kwargs) for part in parts]
            )

        @functools.wraps(function)
        async def locked_async(*args: Any, **kwargs: Any) -> Any:
            async with Lock(self._get_runtime, keys_for(*args, **kwargs), self._options):
                return await function(*args, **kwargs)

        @functools.wraps(function)
        def locked(*args: Any, **kwargs: Any) -> Any:
            with Lock(self._get_runtime, keys_for(*args, **kwargs), self._options):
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


def _calling_frame() -> FrameType:
    """Return the frame that called or awaits this function's caller. A greenlet's first function has none."""
    try:
        return sys._getframe(2)
    except ValueError:
        return sys._getframe(1)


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
