"""Hold back a task's cancellation while the database changes the transaction's state."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

PATIENCE_S = 10.0
"""How long a cancelled task waits for the database to answer a begin, commit or rollback."""


class Shield:
    """Runs the steps of one block in tasks of their own, and remembers the caller's cancellation."""

    def __init__(self) -> None:
        self._earlier = task.cancelling() if (task := asyncio.current_task()) else 0
        self._running: asyncio.Future[None] | None = None
        self._waiter: asyncio.Future[None] | None = None
        self.cancellation: asyncio.CancelledError | None = None

    async def finish(self, step: Callable[[], Awaitable[None]]) -> None:
        """Run a step to its end. A cancellation interrupts it only after `PATIENCE_S`."""
        if self._running is not None:
            await self._wait(self._running)  # It still runs if a signal handler raised during that step.
        self._running = asyncio.ensure_future(self._run(step))
        await self._wait(self._running)
        self._running.result()

    async def _run(self, step: Callable[[], Awaitable[None]]) -> None:
        await step()
        self._wake()  # The task's callback would come one iteration later, and delay the release.

    def _wake(self, _task: object = None) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    async def _wait(self, running: asyncio.Future[None]) -> None:
        limit = None
        running.add_done_callback(self._wake)
        while not running.done():
            if limit is None and self._is_cancelled():
                limit = running.get_loop().call_later(PATIENCE_S, running.cancel)
            self._waiter = running.get_loop().create_future()
            try:
                await self._waiter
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
