"""The commands that one event-loop iteration proposes, and the byte budget that limits them."""

from collections import deque

from ticketing.server.locks.codec import INTEGER_BYTES_MAX, size_of
from ticketing.server.locks.commands import Cancel, LockCommand
from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.records import Batch, Request

CANCELS_PER_BATCH = 6_000
"""Owners per cancel command. One iteration cannot read more, and applying them takes a few milliseconds."""
_CANCEL_BYTES = size_of(Cancel(()))


class ProposalBuffer:
    """Buffers commands until the node takes them. Callers may set only `wall_ms`.

    Grants of free keys use the ordinary budget. *Ends* (releases, expiries, revocations, and with them
    extensions and cancels) may also use a reserve, so a flood of acquires cannot stop keys from being released.
    """

    def __init__(self) -> None:
        self.wall_ms = 0
        """Unix time in milliseconds, recorded in grants for display."""
        self.batch = Batch()
        self.has_pending = False
        """`take_pending` would return a command."""
        self.pending_bytes = 0
        """An upper bound on the encoded size of what `take_pending` would return."""
        self.cancelling: dict[int, int] = {}
        """The number of unfinished cancels by owner id. These owners are granted nothing."""
        self.deferred_cancels: deque[Request] = deque()
        # A command of this kind did not fit, and the budget has not grown since.
        self.grants_blocked = False
        self.ends_blocked = False
        self.congested = False
        """The budget ran out, and new grants must queue behind the deferred ones until those have drained."""
        self._pending: list[LockCommand] = []
        self._cancels: list[Request] = []
        self._cancel_owners: dict[int, None] = {}
        self._cancels_in_flight: deque[list[Request]] = deque()
        self._budget = 0
        self._reserve = 0

    def allow(self, budget: int, reserve: int) -> None:
        """Set how many more bytes Raft accepts. Commands that are already buffered count against them."""
        budget, reserve = max(0, budget), max(0, reserve)
        if budget > self._budget:
            self.grants_blocked = self.ends_blocked = False
        elif reserve > self._reserve:
            self.ends_blocked = False
        self._budget, self._reserve = budget, reserve

    def add(self, command: LockCommand | None, size: int, reserve: bool) -> bool:
        """Buffer a command of `size` bytes if it fits, and return whether it did. None only charges the bytes."""
        size += self.pending_bytes
        if size <= self._budget or (reserve and size <= self._budget + self._reserve):
            self.pending_bytes, self.has_pending = size, True
            if command is not None:
                self._pending.append(command)
            return True
        self.grants_blocked = self.congested = True
        self.ends_blocked |= reserve
        return False

    def check_budget(self) -> bool:
        """Return whether any budget is left. If none is, block both grants and ends."""
        if self.pending_bytes < self._budget + self._reserve:
            return True
        self.grants_blocked = self.ends_blocked = True
        return False

    def clear_congestion(self) -> None:
        """Record that all deferred grants have been proposed."""
        self.congested = False

    def take_pending(self, now_ns: int) -> list[LockCommand]:
        """Remove and return the buffered commands, which the caller must propose in this order.

        `now_ns` must be sampled before the proposal, because it ends the `waited` interval of a `G` reply.
        """
        if self._cancels:
            self._pending.append(Cancel(tuple(self._cancel_owners)))
            self._cancels_in_flight.append(self._cancels)
            self._cancels, self._cancel_owners = [], {}
        pending, self._pending = self._pending, []
        if pending:
            self.batch.taken_ns = now_ns
            self.batch = Batch()
            self._budget -= self.pending_bytes
            if self._budget < 0:
                self._budget, self._reserve = 0, max(0, self._reserve + self._budget)
            self.pending_bytes, self.has_pending = 0, False
        return pending

    def abandon(self) -> list[Request]:
        """Discard the buffered commands, and return every cancel that has not been applied."""
        self._pending, self.has_pending = [], False
        groups = (self._cancels, self.deferred_cancels, *self._cancels_in_flight)
        return [request for group in groups for request in group]

    # --- cancels: all cancels of an iteration share one command

    def add_cancel(self, request: Request) -> None:
        """Buffer a cancel, or defer it until there is budget."""
        add_count(self.cancelling, request.owner_id, 1)
        if self.deferred_cancels or not self._collect(request):
            self.deferred_cancels.append(request)

    def resume_cancels(self) -> None:
        """Buffer as many deferred cancels as fit."""
        while self.deferred_cancels and not self.ends_blocked and self._collect(self.deferred_cancels[0]):
            self.deferred_cancels.popleft()

    def _collect(self, request: Request) -> bool:
        owners = self._cancel_owners
        if request.owner_id not in owners:
            size = INTEGER_BYTES_MAX if owners else INTEGER_BYTES_MAX + _CANCEL_BYTES
            if len(owners) >= CANCELS_PER_BATCH or not self.add(None, size, reserve=True):
                return False
            owners[request.owner_id] = None
        elif len(self._cancels) >= 2 * CANCELS_PER_BATCH:
            return False
        self._cancels.append(request)
        return True

    def pop_applied_cancels(self) -> list[Request]:
        """Return the requests behind the cancel command that was just applied."""
        return self._cancels_in_flight.popleft()

    def finish_cancel(self, owner_id: int) -> None:
        """Record that one cancel has been applied and has removed all of its owner's waiters."""
        add_count(self.cancelling, owner_id, -1)
