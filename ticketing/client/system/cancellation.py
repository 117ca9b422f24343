"""Cancel a task, and later tell that cancellation from anybody else's."""

from __future__ import annotations

import asyncio
import sys
import weakref
from functools import partial
from typing import Any


class Canceller:
    """Cancels one task at most once. Like `asyncio.timeout`, it relies on the task's count of cancellations."""

    def __init__(self, task: asyncio.Task[Any], earlier: int) -> None:
        """`earlier` is the number of cancellations that the task was already handling."""
        self.task = task
        self._earlier = earlier
        self._fired = False
        keep_count_right(task)

    @classmethod
    def of_current_task(cls) -> Canceller:
        """Return a canceller for the calling task."""
        task = asyncio.current_task()
        assert task is not None
        return cls(task, task.cancelling())

    def cancel(self) -> bool:
        """Cancel the task. Return False if it has finished."""
        self._fired = self.task.cancel()
        return self._fired

    def cancelled_by_others(self) -> bool:
        """Return whether somebody else has cancelled the task, even if the task has swallowed that."""
        return self.task.cancelling() - self._fired > self._earlier

    def withdraw(self) -> bool:
        """Take the cancellation back. Return whether this object, and nobody else, had cancelled the task."""
        fired, self._fired = self._fired, False
        return fired and self.task.uncancel() <= self._earlier


def keep_count_right(task: asyncio.Task[Any]) -> None:
    """Keep this task's count of cancellations right on Python 3.11 and 3.12.

    If a child fails while a `TaskGroup` waits at the end of its block, the group cancels its parent task and never
    calls `uncancel`. Afterwards nothing tells that from a request to stop, so the call itself must be intercepted.
    """
    if sys.version_info < (3, 13) and not isinstance(task.cancel, partial):
        task.cancel = partial(_cancel, weakref.ref(task))  # type: ignore[method-assign]


def _cancel(reference: weakref.ref[asyncio.Task[Any]], msg: object = None) -> bool:
    task = reference()
    if task is None or not type(task).cancel(task, msg):
        return False
    caller = sys._getframe().f_back
    if caller and caller.f_globals is vars(asyncio.taskgroups):
        group = caller.f_locals["self"]
        if group._parent_task is task and group._exiting:
            task.uncancel()
    return True
