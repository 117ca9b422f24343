"""Track the entered blocks of a shared `Lock`, and report a lease that is lost inside one."""

from __future__ import annotations

import asyncio
import os
from contextlib import AsyncExitStack, ExitStack
from types import FrameType

from ticketing.client.errors import LeaseLost, TicketError, TicketErrorKind
from ticketing.client.ticket import Ticket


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
    """One entered `with` block."""

    def __init__(self, frame: FrameType, ticket: Ticket, watcher: LossWatcher | None = None) -> None:
        """`frame` is the caller of `Lock.__enter__` or `Lock.__aenter__`."""
        self.frame = frame
        self.ticket = ticket
        self.watcher = watcher
        self.pid = os.getpid()
        self._calls = {frame: frame.f_lasti}
        """The frames that may hold the `with` statement, each with the instruction that made its call."""
        if frame.f_code.co_name in ("__enter__", "__aenter__") and (outer := frame.f_back):
            self._calls[outer] = outer.f_lasti  # another context manager delegates to the lock

    def is_left_by(self, frame: FrameType | None) -> bool:
        """Return whether this frame entered the block and is now ending it.

        A pool's worker also enters and exits from one frame, but for unrelated callers. Unlike a `with` statement,
        it makes both calls from the same place in its code.
        """
        if frame not in self._calls:
            return False
        first, last = sorted((self._calls[frame], frame.f_lasti))
        # One call spans up to two instructions and their caches, whose opcode is 0. `f_lasti` may be at any of them.
        return len(frame.f_code.co_code[first : last + 1 : 2].replace(b"\0", b"")) > 2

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


class OpenBlocks:
    """Matches each exit to its entry. Blocks overlap on a semaphore, and on a lock after a lost lease.

    A `with` statement enters and exits from the same frame, even in a generator that moves between threads. The thread
    or task says nothing about the block, so an ambiguous exit is refused rather than guessed.
    """

    def __init__(self) -> None:
        self._by_frame: dict[FrameType, list[Block]] = {}
        self._unmatched_exits = 0

    def push(self, block: Block) -> None:
        """Record an entry."""
        self._by_frame.setdefault(block.frame, []).append(block)

    def pop(self, frame: FrameType) -> Block:
        """Remove and return the block that `frame` is leaving."""
        try:
            own = self._by_frame.get(frame)
            block = own[-1] if own and own[-1].is_left_by(frame) else self._match_indirect(frame)
            self._remove(block)
            return block
        finally:
            # The tickets of unmatched exits are known once no other block remains.
            if self._unmatched_exits and len(left := self._all()) <= self._unmatched_exits:
                self._unmatched_exits = 0
                for each in left:
                    self._remove(each)
                    each.ticket.close()

    def _match_indirect(self, frame: FrameType) -> Block:
        """Match an exit through a wrapper object such as `ExitStack`, or else the only open block."""
        blocks, wrapper = self._all(), frame.f_locals.get("self")
        blocks = [each for each in blocks if each.pid == os.getpid()] or blocks
        wrapped = [
            each
            for each in self._all()
            if wrapper is not None
            and each.frame.f_code is not frame.f_code
            and each.frame.f_locals.get("self") is wrapper
        ]
        if len(wrapped) > 1 and not isinstance(wrapper, ExitStack | AsyncExitStack):
            wrapped = [each for each in wrapped if each.is_left_by(frame.f_back)]
        if wrapped or len(blocks) == 1:
            return (wrapped or blocks)[-1]
        if not blocks:
            raise TicketError(TicketErrorKind.INVALID_INPUT, "cannot exit this Lock: it has not been entered")
        self._unmatched_exits += 1
        text = (
            f"cannot tell which of this shared Lock's {len(blocks)} blocks is ending, so its ticket stays held until "
            "all have ended; use a `with` statement, or create a separate Lock for each block"
        )
        raise TicketError(TicketErrorKind.INVALID_INPUT, text)

    def _all(self) -> list[Block]:
        return [block for blocks in list(self._by_frame.values()) for block in blocks]

    def _remove(self, block: Block) -> None:
        blocks = self._by_frame[block.frame]
        blocks.remove(block)
        if not blocks:
            del self._by_frame[block.frame]
