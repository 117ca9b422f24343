"""The limits on waiting acquires."""

from collections.abc import Sequence

from ticketing.server.locks.manager.admission.capacity import ManagerLimits
from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.queues.rush import Rush
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import ActiveKey, Waiter


class QueueLimits:
    """Keeps the queues within the capacity limits and each client token's `max_waiting` quota, and short in a rush."""

    def __init__(self, waiters: WaitQueues, replies: Replies, limits: ManagerLimits, rush: Rush) -> None:
        self._waiters = waiters
        self._replies = replies
        self._limits = limits
        self._rush = rush

    def queue(self, waiter: Waiter, state: ActiveKey, age_ns: int = 0) -> None:
        """Queue a request for one key, or refuse it if it does not fit."""
        if self.enforce_capacity(waiter, (state,), state.waiting, age_ns):
            return
        if waiter.session.rights.max_waiting is not None and self._waiters.over_quota(waiter.session, 1):
            self._replies.over_quota(waiter, state.key, "busy_max_waiting")
        else:
            self._waiters.add(state, waiter, age_ns)

    def enforce_capacity(
        self, waiter: Waiter, states: Sequence[ActiveKey], queue_length: int, age_ns: int
    ) -> bool:
        """Refuse a request that does not fit, and return whether it was refused. `queue_length` is the longest one."""
        waiters, limits, key = self._waiters, self._limits, states[0].key
        per_session = limits.waiters_per_session
        if queue_length >= limits.waiters_per_key:
            reason = "busy_key"
        elif waiters.count + waiters.copies + len(states) > limits.waiters:
            reason = "busy_waiters"
        elif waiters.count >= per_session and waiters.count_of_session(waiter.session) >= per_session:
            reason = "busy_session"
        elif queue_length and not age_ns and (cause := self._rush.refusing_key(waiter, states)):
            self._replies.queue_full(waiter, key, cause)
            return True
        else:
            return False
        self._replies.busy(waiter, key, reason)
        return True

    def enforce_paused_share(
        self, waiter: Waiter, key: bytes, age_ns: int, free_keys: int, keys_left: int
    ) -> bool:
        """Refuse a request for a paused key once half of a shared limit is in use, and return whether it was refused.

        The queues of paused keys only grow, so they would otherwise shut out every other key. A call that was already
        waiting gets a larger share, so that it keeps its position when it renews its request.
        """
        waiters, limits, session = self._waiters, self._limits, waiter.session
        uses = [
            (waiters.count + waiters.copies, limits.waiters),
            (waiters.count_of_session(session), limits.waiters_per_session),
            (free_keys, free_keys + keys_left),
        ]
        if session.rights.max_waiting is not None:
            uses.append((waiters.by_token_name.get(session.rights.name, 0), session.rights.max_waiting))
        quarters = 3 if age_ns else 2
        if all(4 * used < quarters * limit for used, limit in uses):
            return False
        self._replies.busy(waiter, key, "busy_paused")
        return True

    def enforce_max_waiting(self, waiter: Waiter) -> None:
        """Remove a queued request and reply `B` if it has taken its client token over the quota."""
        if self._waiters.over_quota(waiter.session, 0):
            self._replies.over_quota(waiter, self._waiters.remove(waiter).key, "busy_max_waiting")
