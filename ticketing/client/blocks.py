"""Match each exit from a shared `Lock` to its entry. Blocks overlap on a semaphore, and after a lost lease.

The rule: an exit ends the latest block of the same function call or `ExitStack`, or else the only block of the same
object (the calling method's `self`), or else the only open block. Any other exit is refused.

If several blocks share a wrapper object, the rule applies again to the wrapper's caller. The thread or task cannot
decide, because a generator may move between them.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack
from types import FrameType

from ticketing.client.errors import LeaseLost, TicketError, TicketErrorKind
from ticketing.client.ticket import Ticket

_DELEGATES = frozenset(
    ("__enter__", "__exit__", "__aenter__", "__aexit__", "enter_context", "enter_async_context")
)
"""The methods through which an exit stack or another context manager reaches a lock."""
_ONE_CALL = 8
"""Two values of `f_lasti` that are at most this far apart may belong to the same call."""
Call = tuple[FrameType, int]
"""A frame, and the position of a call in its code."""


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
    """One entered block. Only a lock's entry method may create one."""

    __slots__ = ("frame", "lease", "outer", "position", "ticket", "watcher")

    def __init__(self, ticket: Ticket, watcher: LossWatcher | None = None) -> None:
        self.ticket = ticket
        self.lease = ticket._lease
        self.watcher = watcher
        frame = self.frame = _calling_frame()
        self.position = frame.f_lasti
        self.outer = _outer_calls(frame) if frame.f_code.co_name in _DELEGATES else ()

    def calls(self) -> tuple[Call, ...]:
        """Return the calls that entered, innermost first."""
        return (self.frame, self.position), *self.outer

    @property
    def inherited(self) -> bool:
        """Whether this is a forked child's copy."""
        return self.ticket._runtime.inherited

    def release_soon(self) -> None:
        """End the block without waiting. A ticket that re-entered blocks share is released by the last."""
        if self.lease.nested_blocks:
            self.lease.nested_blocks -= 1
        else:
            self.ticket.close()

    def report_loss(self, error: BaseException | None) -> None:
        """Raise `LeaseLost` if the lease was lost, or attach a note if the block raised its own error."""
        if not self.ticket.lost_while_held or self.inherited:
            return
        text = (
            f"the lease of {self.ticket.key!r} (token {self.ticket.token}) was lost inside the block, so another "
            "client may have held the lock; check any writes that were not fenced"
        )
        if error is None:
            raise LeaseLost(text)
        error.add_note(text)


def _callers(frame: FrameType) -> Iterator[FrameType]:
    """Yield one frame for each wrapper object that delegates to the lock, and then the frame that uses them."""
    yield frame
    while frame.f_code.co_name in _DELEGATES and (outer := frame.f_back):
        if outer.f_code.co_name not in _DELEGATES or _self(outer) is not _self(frame):
            yield outer
        frame = outer


def _outer_calls(frame: FrameType) -> tuple[Call, ...]:
    return tuple((each, each.f_lasti) for each in _callers(frame))[1:]


def _self(frame: FrameType) -> object:
    """Return the object whose method the frame runs, or None. This is slow, so a plain `with` never calls it."""
    return frame.f_locals.get("self")


def _own_block(blocks: list[Block], frame: FrameType) -> Block | None:
    """Return the block of the function call, exit stack or object that exits through `frame`, if it is certain.

    A pool's worker enters and exits for unrelated callers. It makes both calls from one place in its code, so such
    an entry matches neither by function call nor by object.
    """
    for depth, caller in enumerate(_callers(frame)):
        if depth:
            blocks = [block for block in blocks if depth < len(block.calls())]
        for block in reversed(blocks):
            entry, position = block.calls()[depth]
            if entry is caller:
                return block if abs(caller.f_lasti - position) > _ONE_CALL else None
        if (owner := _self(caller)) is None:
            return None
        entries = ((block, block.calls()[depth][0]) for block in blocks)
        blocks = [
            block for block, entry in entries if entry.f_code is not caller.f_code and _self(entry) is owner
        ]
        if len(blocks) == 1 or (blocks and isinstance(owner, ExitStack | AsyncExitStack)):
            return blocks[-1]
    return None


def _calling_frame() -> FrameType:
    """Return the frame that calls or awaits the lock's entry or exit method. A greenlet's first function has none."""
    try:
        return sys._getframe(3)
    except ValueError:
        return sys._getframe(2)


class OpenBlocks(list[Block]):
    """The entered blocks of one `Lock`, oldest first."""

    _unmatched_exits = 0

    def end(self) -> Block:
        """Remove and return the block that is ending. Only a lock's exit method may call this."""
        try:
            block = self[0] if len(self) == 1 else self._match(_calling_frame())
            self.remove(block)
            return block
        finally:
            # The tickets of refused exits are known once no other block remains.
            if self._unmatched_exits and len(left := list(self)) <= self._unmatched_exits:
                self._unmatched_exits = 0
                for each in left:
                    self.remove(each)
                    each.release_soon()

    def _match(self, frame: FrameType) -> Block:
        blocks = list(self)
        if own := _own_block(blocks, frame):
            return own
        # A forked child inherits the blocks of threads that it does not have.
        blocks = [block for block in blocks if not block.inherited] or blocks
        if len(blocks) == 1:
            return blocks[0]
        if not blocks:
            raise TicketError(TicketErrorKind.INVALID_INPUT, "cannot exit this Lock: it has not been entered")
        self._unmatched_exits += 1
        text = (
            f"cannot tell which of this shared Lock's {len(blocks)} blocks is ending, so its ticket stays held until "
            "all have ended; use a `with` statement, or create a separate Lock for each block"
        )
        raise TicketError(TicketErrorKind.INVALID_INPUT, text)
