"""Refuses an acquire before it reaches a queue."""

from ticketing.server.locks.manager.admission.postponed import Postponed
from ticketing.server.locks.manager.admission.repeats import Repeats
from ticketing.server.locks.manager.in_flight.held_quotas import HeldQuotas
from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.records import Waiter


class Refusals:
    """Decides which refusals are final. The others wait for the session's unanswered releases, which may undo them."""

    def __init__(self, quotas: HeldQuotas, repeats: Repeats, postponed: Postponed, replies: Replies) -> None:
        self._quotas = quotas
        self._repeats = repeats
        self._postponed = postponed
        self._replies = replies

    def cancelled(self, waiter: Waiter, key: bytes) -> None:
        """Refuse a late copy of a cancelled request."""
        self._replies.timeout(waiter, key, "cancelled_owner")

    def conflict(self, waiter: Waiter, key: bytes, limit: int, age_ns: int) -> None:
        """Refuse or postpone a request for a name that is in use with another `limit`."""
        if not self._postponed.add(waiter, key, age_ns):
            self._replies.conflict(waiter, key, limit)

    def keep_order(self, waiter: Waiter, key: bytes, age_ns: int) -> bool:
        """Refuse or postpone a request that would overtake a postponed one, and return whether it would."""
        if not self._postponed.would_overtake(waiter, key, age_ns):
            return False
        if not self._postponed.add_behind(waiter, key, age_ns):
            self._replies.busy(waiter, key, "busy_waiters")
        return True

    def over_key_limit(self, waiter: Waiter, key: bytes, age_ns: int) -> None:
        """Refuse or postpone a request that needs one key too many."""
        if not self._postponed.add(waiter, key, age_ns, any_key=True):
            self._replies.busy(waiter, key, "busy_keys")

    def enforce_max_held(self, waiter: Waiter, key: bytes, age_ns: int) -> bool:
        """Refuse or postpone a request that exceeds its client token's quota, and return whether it does."""
        if self._quotas.allows(waiter) or self._repeats.may_take_over(waiter, key):
            return False
        if not self._postponed.add(waiter, key, age_ns, any_key=True):
            self._replies.over_quota(waiter, key, "busy_max_held")
        return True
