"""Pauses keys while older waiters may be on their way back. See design/scheduling.md#pause.

For example, A and then B wait for a key when the leader crashes. B reaches the new leader first, and the holder
releases. Granting the key now would let B pass A. The old leader had reported that the key has waiters, so it stays
paused for `PAUSE_NS`. A returns meanwhile, its age ranks it first, and it gets the key when the pause ends.

The pauses that an operator sets are in `manager/controls.py`.
"""

from collections import Counter, OrderedDict
from collections.abc import Mapping, Sequence
from typing import Final

from ticketing.common.units import MS, SECOND
from ticketing.server.locks.manager.in_flight.group_grants import GroupGrants
from ticketing.server.locks.manager.leader_changes.keys_with_waiters import CALLS_MAX
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.key_lists import queue_from
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import ActiveKey, Waiter
from ticketing.server.locks.table.record import LockRecord

PAUSE_NS: Final = 250 * MS
RECONNECT_NS: Final = 3_500 * MS
"""A client that has lost every node dials again within 3.2 s, and then needs a handshake."""
WAITED_NS: Final = 50 * MS
"""A call that began this long before the previous leader was last heard from had probably queued there."""
HEARD_MAX_NS: Final = 5 * SECOND
"""If no leader was heard from for this long, the time says nothing about when the queues were lost."""


class Pauses:
    """Decides which keys are paused. A pause only delays grants, so no mistake here can affect safety."""

    def __init__(self, keys: ActiveKeys, waiters: WaitQueues, groups: GroupGrants) -> None:
        self.keys: OrderedDict[bytes, int] = OrderedDict()
        """The paused names, with the end of each pause, earliest first."""
        self.guess_until_ns = 0
        """Until this time, keys that the previous leader did not report may have had waiters too."""
        self._states = keys.states
        self._controls = keys.controls
        self._waiters = waiters
        self._groups = groups
        self._missing: dict[bytes, Counter[int]] = {}
        """For each paused key whose calls are known: the `first_us` of those that have not returned."""
        self._term_pause_ends_ns = 0
        self._inherited_below = 0
        self._queued_before_ns = 0
        self._reconnecting: dict[bytes, int] = {}
        """The keys whose pause is repeated until this time. One long pause would break the order of `keys`."""
        self._outage_ns = self._reconnected_ns = 0

    def begin_term(
        self, first_token: int, now_ns: int, heard_ns: int, queues: Mapping[bytes, Sequence[int]], exact: bool
    ) -> None:
        """Pause the keys that had waiters at the previous leader. `LockManager.open` describes the arguments."""
        self._term_pause_ends_ns = now_ns + PAUSE_NS
        self.keys.update(dict.fromkeys(queues, self._term_pause_ends_ns))
        if exact:
            self.expect(queues, now_ns)
        else:
            self._inherited_below, self.guess_until_ns = first_token, self._term_pause_ends_ns
            recent = heard_ns and now_ns - heard_ns < HEARD_MAX_NS
            self._queued_before_ns = heard_ns - WAITED_NS if recent else now_ns

    def await_reconnects(self, keys: Sequence[bytes], now_ns: int) -> None:
        """Pause the keys that had waiters before all nodes stopped, until every client has had time to dial."""
        self._reconnecting = dict.fromkeys(keys, now_ns + RECONNECT_NS)
        for key in keys:
            self.keys.setdefault(key, now_ns + PAUSE_NS)

    def await_lost_queues(self, outage_ns: int, formed_ns: int) -> None:
        """Do the same after a recovery, where only a call from before `outage_ns` shows that its key had waiters."""
        self._outage_ns, self._reconnected_ns = outage_ns, formed_ns + RECONNECT_NS

    def expect(self, queues: Mapping[bytes, Sequence[int]], now_ns: int) -> None:
        """Take the previous leader's complete queues, so that each key resumes once its listed calls are back."""
        if self.guess_until_ns or now_ns >= self._term_pause_ends_ns:
            return
        for key in list(self.keys):
            state, calls = self._states.get(key), queues.get(key)
            if calls is None:
                self._resume(key)
            elif calls and (state is None or state.waiting <= CALLS_MAX):
                returned = queue_from(None if state is None else state.first)
                self._missing[key] = Counter(calls) - Counter(waiter.first_us for waiter in returned)
                if not self._missing[key]:
                    self._resume(key)

    def returned(self, keys: tuple[bytes, ...], waiter: Waiter, began_ns: int, now_ns: int) -> None:
        """Handle a repeated request, just before it queues. Its call began at `began_ns` by this node's clock."""
        first_us = waiter.first_us
        # A call that would time out during the pause does not start one.
        outlasts = now_ns < self._reconnected_ns < now_ns + waiter.wait_ms * MS - 2 * PAUSE_NS
        for key in keys:
            if outlasts and began_ns < self._outage_ns:
                self._reconnecting[key] = self._reconnected_ns
                self.keys.setdefault(key, now_ns + PAUSE_NS)
            elif now_ns < self.guess_until_ns and began_ns < self._queued_before_ns:
                self.keys.setdefault(key, self.guess_until_ns)  # Older waiters may follow this one.
            missing = self._missing.get(key)
            if missing is not None and first_us in missing:
                missing[first_us] -= 1
                if not missing[first_us]:
                    del missing[first_us]
                if not missing:
                    self._resume(key)

    def guess_from_end(self, held: LockRecord) -> None:
        """Pause the keys of a grant that ends before `guess_until_ns`, if it may have had waiters."""
        keys, limit = held.keys, held.limit
        # A pool can have waiters below its limit, because of disabled slots and stated limits.
        awaited = not limit or keys[0] in self._controls.pools or self._groups.is_full(keys[0], limit)
        if held.token < self._inherited_below and awaited:
            for key in keys:
                self.keys.setdefault(key, self.guess_until_ns)

    def _resume(self, key: bytes) -> None:
        del self.keys[key]
        self._missing.pop(key, None)
        if key in self._states:
            self._waiters.unblocked[self._states[key]] = None

    def end_due(self, now_ns: int, limit: int) -> dict[ActiveKey, None]:
        """End up to `limit` pauses that are over, and return the keys to settle."""
        resumed: dict[ActiveKey, None] = {}
        for key, _ in _pop_due(self.keys, now_ns, limit):
            if now_ns < self._reconnecting.get(key, now_ns):
                self.keys[key] = now_ns + PAUSE_NS
                continue
            self._reconnecting.pop(key, None)
            self._missing.pop(key, None)
            if state := self._states.get(key):
                resumed[state] = None
        return resumed


def _pop_due(deadlines: OrderedDict[bytes, int], now_ns: int, limit: int) -> list[tuple[bytes, int]]:
    due: list[tuple[bytes, int]] = []
    while deadlines and len(due) < limit and next(iter(deadlines.values())) <= now_ns:
        due.append(deadlines.popitem(last=False))
    return due
