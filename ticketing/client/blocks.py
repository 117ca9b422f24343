"""Match each exit from a shared `Lock` to its entry. Blocks overlap on a semaphore, and after a lost lease.

The rule: an exit ends the latest block of the same function call or `ExitStack`, or else the only open block.
Any other exit is refused. The thread or task cannot decide, because a generator may move between them.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
from types import FrameType

from ticketing.client.errors import TicketError, TicketErrorKind
from ticketing.client.ticket import Ticket

_DELEGATES = frozenset(
    ("__enter__", "__exit__", "__aenter__", "__aexit__", "enter_context", "enter_async_context")
)
"""The methods through which an exit stack or another context manager reaches a lock."""
_ONE_CALL = 8
"""Two values of `f_lasti` that are at most this far apart may belong to the same call."""


class LossWatcher:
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


class Block:
    """One entered block. `frame` is the caller of the lock's entry method, and `owner` the result of `_owner`."""

    __slots__ = ("_frame", "_owner_position", "_position", "pid", "ticket", "watcher")

    def __init__(self, frame: FrameType, owner: object, ticket: Ticket, watcher: LossWatcher | None) -> None:
        self.ticket = ticket
        self.watcher = watcher
        self.pid = os.getpid()
        self._frame = frame
        self._position = frame.f_lasti
        self._owner_position = owner.f_lasti if type(owner) is FrameType else 0

    def was_entered_here(self, frame: FrameType, owner: object) -> bool:
        """Return whether the exit comes from the very call that entered, which `with` never does.

        A pool's worker does: it runs the entries and exits of unrelated callers.
        """
        if frame is self._frame:
            return abs(frame.f_lasti - self._position) <= _ONE_CALL
        return type(owner) is FrameType and abs(owner.f_lasti - self._owner_position) <= _ONE_CALL


def _owner(frame: FrameType) -> object:
    """Return the exit stack or function call on whose behalf `frame` enters or exits a lock."""
    while frame.f_code.co_name in _DELEGATES:
        if frame.f_globals is vars(contextlib) and "ExitStack." in frame.f_code.co_qualname:
            return frame.f_locals["self"]
        if frame.f_back is None:
            break
        frame = frame.f_back
    return frame


def calling_frame() -> FrameType:
    """Return the frame that called or awaits this function's caller. A greenlet's first function has none."""
    try:
        return sys._getframe(2)
    except ValueError:
        return sys._getframe(1)


class OpenBlocks:
    """The entered blocks of one `Lock`. Each `frame` is the caller of the lock's entry or exit method."""

    __slots__ = ("_by_owner", "_unmatched_exits")

    def __init__(self) -> None:
        self._by_owner: dict[object, list[Block]] = {}
        self._unmatched_exits = 0

    def push(self, frame: FrameType, ticket: Ticket, watcher: LossWatcher | None = None) -> None:
        """Record an entry."""
        owner = _owner(frame)
        self._by_owner.setdefault(owner, []).append(Block(frame, owner, ticket, watcher))

    def pop(self, frame: FrameType) -> Block:
        """Remove and return the block that is ending."""
        owner = _owner(frame)
        try:
            own = self._by_owner.get(owner)
            if not own or own[-1].was_entered_here(frame, owner):
                owner = self._only_owner()
                own = self._by_owner[owner]
            if len(own) == 1:
                del self._by_owner[owner]
            return own.pop()
        finally:
            if self._unmatched_exits:
                self._release_unmatched()

    def _only_owner(self) -> object:
        blocks = [(owner, block) for owner, own in list(self._by_owner.items()) for block in own]
        # A forked child inherits the blocks of threads that it does not have.
        blocks = [(owner, block) for owner, block in blocks if block.pid == os.getpid()] or blocks
        if len(blocks) == 1:
            return blocks[0][0]
        if not blocks:
            raise TicketError(TicketErrorKind.INVALID_INPUT, "cannot exit this Lock: it has not been entered")
        self._unmatched_exits += 1
        text = (
            f"cannot tell which of this shared Lock's {len(blocks)} blocks is ending, so its ticket stays held until "
            "all have ended; use a `with` statement, or create a separate Lock for each block"
        )
        raise TicketError(TicketErrorKind.INVALID_INPUT, text)

    def _release_unmatched(self) -> None:
        """The tickets of refused exits are known once no other block remains."""
        left = [(owner, block) for owner, own in list(self._by_owner.items()) for block in own]
        if len(left) <= self._unmatched_exits:
            self._unmatched_exits = 0
            for owner, block in left:
                self._by_owner.pop(owner, None)
                block.ticket.close()
