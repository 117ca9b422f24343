"""Refuses an acquire that the operator's controls rule out."""

from ticketing.protocol.fields import SHARED
from ticketing.server.locks.manager.admission.limits import QueueLimits
from ticketing.server.locks.manager.admission.stated_limits import StatedLimits
from ticketing.server.locks.manager.in_flight.group_grants import GroupGrants
from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.records import EXCLUSIVE, Waiter


class ControlledAdmission:
    """Checks a request against the pools and the pauses, before any other part sees it."""

    def __init__(self, keys: ActiveKeys, groups: GroupGrants, limits: QueueLimits, replies: Replies) -> None:
        self.stated_limits = StatedLimits()
        self._keys = keys
        self._controls = keys.controls
        self._groups = groups
        self._limits = limits
        self._replies = replies

    def refuses(self, waiter: Waiter, key: bytes, age_ns: int) -> bool:
        """Reply to a request that must not queue, and return whether it is one."""
        controls, group = self._controls, waiter.group
        if waiter.limit in (EXCLUSIVE, SHARED):
            for name in (key,) if group is None else group.keys:
                if name in controls.pools:
                    self._replies.conflict(waiter, key, controls.pools[name].limit)
                    return True
        elif group is not None:
            if key in controls.pools and group.needs_pool:
                group.shown_limit = controls.pools[key].limit
            elif key in controls.pools:
                self.stated_limits.note(key, waiter)
            if controls.never_fits(waiter):
                self._replies.never_fits(waiter, key)
                return True
        if not controls.paused_key(waiter, key):
            return False
        if not waiter.wait_ms:
            self._replies.busy(waiter, key, "busy_paused")  # With `T`, `once` would skip the run.
            return True
        return self._limits.enforce_paused_share(
            waiter, key, age_ns, self._keys.free_count, self._groups.keys_left()
        )
