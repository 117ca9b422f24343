"""Track the entered blocks of a shared `Lock`, and report a lease that is lost inside one."""

from __future__ import annotations

import asyncio
import os
import threading
from dataclasses import dataclass, field
from types import FrameType

from ticketing.client.errors import LeaseLost, TicketError, TicketErrorKind
from ticketing.client.futures import running_loop
from ticketing.client.ticket import Ticket


def _caller() -> object:
    loop = running_loop()
    return (loop and asyncio.current_task(loop)) or threading.get_ident()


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


@dataclass(eq=False)
class Block:
    """One entered `with` block."""

    frame: FrameType
    ticket: Ticket
    watcher: LossWatcher | None = None
    caller: object = field(default_factory=_caller)
    pid: int = field(default_factory=os.getpid)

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

    A `with` statement enters and exits from the same frame, even in a generator that moves between threads.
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
            block = self._by_frame[frame][-1] if frame in self._by_frame else self._match_indirect(frame)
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
        """Match an exit through a wrapper such as `ExitStack`: by the wrapper object, and then by task or thread."""
        blocks, wrapper, caller = self._all(), frame.f_locals.get("self"), _caller()
        if wrapper is not None:
            blocks = [each for each in blocks if each.frame.f_locals.get("self") is wrapper] or blocks
        blocks = [each for each in blocks if each.pid == os.getpid()] or blocks
        if own := [each for each in blocks if each.caller == caller or len(blocks) == 1]:
            return own[-1]
        self._unmatched_exits += 1
        text = "cannot tell which block of this shared Lock is ending; create a separate Lock for each block"
        raise TicketError(TicketErrorKind.INVALID_INPUT, text)

    def _all(self) -> list[Block]:
        return [block for blocks in list(self._by_frame.values()) for block in blocks]

    def _remove(self, block: Block) -> None:
        self._by_frame[block.frame].remove(block)
        if not self._by_frame[block.frame]:
            del self._by_frame[block.frame]
