"""The connection that a block takes from `connect` after the grant, and gives back after the release has started.

The transaction has ended by then, so the pool's context manager cannot change the result. It neither suppresses the
block's error nor adds one. It runs in the caller's task, where its context variables and cancel scopes belong.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AsyncExitStack, ExitStack
from inspect import iscoroutine
from typing import Any

from ticketing.fencing.adapters.failures import log_unless_signal

_NOT_RETURNED = (
    "the fenced transaction has ended, but its connection could not be closed or returned to the pool"
)


class Borrower:
    """Holds at most one connection."""

    _stack: Any = None

    def take(self, connect: Callable[[], Any]) -> Any:
        """Open a blocking connection."""
        self._stack = ExitStack()
        return self._stack.enter_context(_manager(connect(), "__enter__", "with", "pool.connection"))

    async def take_async(self, connect: Callable[[], Any]) -> Any:
        """Open an asyncio connection."""
        self._stack = AsyncExitStack()
        return await self._stack.enter_async_context(
            _manager(connect(), "__aenter__", "async with", "pool.acquire")
        )

    def give_back(self, error: BaseException | None) -> None:
        """Close a blocking connection, or return it to its pool. `error` is the block's."""
        try:
            if self._stack is not None:
                self._stack.__exit__(*_details(error))
        except Exception as failure:
            log_unless_signal(_NOT_RETURNED, failure)

    async def give_back_async(self, error: BaseException | None) -> None:
        """Like `give_back`, for asyncio."""
        try:
            if self._stack is not None:
                await self._stack.__aexit__(*_details(error))
        except Exception as failure:
            log_unless_signal(_NOT_RETURNED, failure)


def _details(error: BaseException | None) -> tuple[object, object, object]:
    return (None, None, None) if error is None else (type(error), error, error.__traceback__)


def _manager(result: Any, entry: str, statement: str, example: str) -> Any:
    if hasattr(result, entry):
        return result
    if iscoroutine(result):
        result.close()
    raise TypeError(
        f"cannot connect: `{statement}` does not accept the {type(result).__name__} that connect returned;"
        f" pass a function such as {example}, engine.connect or a sessionmaker"
    )
