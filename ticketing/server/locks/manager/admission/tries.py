"""Decides acquires that do not wait, when their key is not simply free."""

from ticketing.server.locks.manager.admission.limits import QueueLimits
from ticketing.server.locks.manager.admission.postponed import Postponed
from ticketing.server.locks.manager.granting.next_waiter import QueueFronts
from ticketing.server.locks.manager.granting.scheduler import KeyScheduler
from ticketing.server.locks.manager.in_flight.group_grants import GroupGrants
from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import FREEING, ActiveKey, Waiter
from ticketing.server.locks.table.record import LockRecord


class TryAcquires:
    """A try-acquire gets one attempt. It receives `T` if the key is taken, and `B` if the node cannot grant now."""

    def __init__(
        self,
        waiters: WaitQueues,
        groups: GroupGrants,
        fronts: QueueFronts,
        scheduler: KeyScheduler,
        limits: QueueLimits,
        postponed: Postponed,
        replies: Replies,
    ) -> None:
        self._waiters = waiters
        self._groups = groups
        self._fronts = fronts
        self._scheduler = scheduler
        self._limits = limits
        self._postponed = postponed
        self._replies = replies

    def admit(self, waiter: Waiter, state: ActiveKey, held: LockRecord | None) -> None:
        """Keep a try-acquire of one key only if the key is free or being freed, and no live request is ahead of it."""
        if not self._is_available(state, held) or self._has_request_ahead(waiter, state):
            if not self._postponed.add(waiter, state.key):
                self._replies.timeout(waiter, state.key, "not_free")
        elif not state.in_flight and not self._scheduler.gate_open:
            self._replies.busy(waiter, state.key, "busy_clock")
        else:
            self._limits.queue(waiter, state)

    def _is_available(self, state: ActiveKey, held: LockRecord | None) -> bool:
        """Return whether the key has no holder once its command in flight, if any, is applied."""
        if self._groups.is_shared(state.key):
            return False
        if state.in_flight:
            return state.in_flight == FREEING
        return held is None

    def _has_request_ahead(self, waiter: Waiter, state: ActiveKey) -> bool:
        return bool(self._fronts.live_try_waiter(state) or self._fronts.head(state, waiter.read_ns))

    def give_up(self, waiter: Waiter, key: bytes, *, deferred: bool) -> None:
        """Dequeue a key set, permit or reader that joined the queue to try, and was not granted."""
        if deferred:
            self._fronts.refuse(waiter, "busy_waiters" if self._scheduler.gate_open else "busy_clock")
        elif self._postponed.add(waiter, key):
            self._waiters.remove(waiter)
        else:
            self._fronts.time_out(waiter, "not_free")
