"""Counters and histograms of lock activity."""

from collections import deque
from itertools import accumulate
from typing import Final

from ticketing.common.units import SECOND
from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.give_ups import EndedCalls, GiveUps
from ticketing.server.locks.manager.records import Waiter
from ticketing.server.locks.manager.session import ManagerSession

COUNTERS = (
    "granted",  # the key was free
    "handed_over",
    "released",
    "extended",
    "expired",
    "revoked",
    "cancelled",
    "undeliverable",  # released because the grant reached no client
    "void",  # the grant ended before its reply was written
    "taken_over",
    "timeout",
    "lapsed",  # a request of 255 s timed out; its call is also a timeout if it does not ask again
    "not_free",
    "cancelled_waiting",
    "cancelled_owner",
    "not_held",
    "conflict",  # the name is in use with another limit
    "unsupported",  # the request has an unknown option, or a weight before the upgrade is finished
    "inspected",
    "busy_inspections",
    "busy_range",
    "busy_clock",
    "busy_paused",  # a try-acquire of a paused key, or one waiter too many for paused keys
    "busy_pool",  # the pool has too few slots in service for the request
    "busy_session",
    "busy_key",
    "busy_waiters",
    "busy_keys",
    "busy_overload",  # a rush
    "busy_max_held",
    "busy_max_waiting",
    "dropped",  # the session ended while the request waited
    "skipped",  # a waiter's client was silent after a lease expired
    "restored",  # that client answered, and the waiter has its position back
    "not_leading",
    "sessions_closed",  # by either side
    "sessions_timed_out",
)

SILENT_CLIENTS_MAX: Final = 32
"""Bounds the events of one poll, so that a lost rack does not flush the event log."""
FIRST_BOUND_NS: Final = 125_000
BUCKETS: Final = 31
"""Each bucket's bound is twice the previous one. The last bound is 18.6 hours, and the last bucket has none."""
BOUNDS_S = tuple((FIRST_BOUND_NS << n) / SECOND for n in range(BUCKETS - 1))


class Durations:
    """A histogram with power-of-two buckets, cheap enough to update on every request."""

    __slots__ = ("counts", "maxima_ns", "sum_ns")

    def __init__(self) -> None:
        self.counts = [0] * BUCKETS
        self.maxima_ns = [0] * BUCKETS
        """The longest duration in each bucket, which caps quantile estimates."""
        self.sum_ns = 0

    def add(self, duration_ns: int) -> None:
        """Record a duration. A negative one, caused by a wall-clock step, counts as zero."""
        if duration_ns < 0:
            duration_ns = 0
        self.sum_ns += duration_ns
        bucket = (duration_ns // FIRST_BOUND_NS).bit_length()
        if bucket >= BUCKETS:
            bucket = BUCKETS - 1
        self.counts[bucket] += 1
        if duration_ns > self.maxima_ns[bucket]:
            self.maxima_ns[bucket] = duration_ns

    def cumulative(self) -> list[int]:
        """Return the number of durations below each of `BOUNDS_S`, followed by the total."""
        return list(accumulate(self.counts))


class LockStats:
    """Lock statistics across all leader terms of a process. The values never decrease."""

    def __init__(self) -> None:
        self.counters = dict.fromkeys(COUNTERS, 0)
        self.quota_refusals: dict[str, int] = {}
        """Acquires refused by `max_held` or `max_waiting`, by token name."""
        self.key_wait_ns: dict[bytes, int] = {}
        self.key_timeouts: dict[bytes, int] = {}
        self.key_refusals: dict[bytes, int] = {}
        """The waiting time, timeouts and refusals of each key since the node's housekeeping last emptied them."""
        self.key_failed_waits: dict[bytes, int] = {}
        """The same for timeouts after a limited wait. A try-acquire, a standby and a paused key expect theirs."""
        self.silent_clients: deque[tuple[ManagerSession, bytes]] = deque(maxlen=SILENT_CLIENTS_MAX)
        """The sessions that no event has reported yet, each with the key that first skipped one of its waiters."""
        self.waits = Durations()
        """Time from the start of a call to the proposal of its grant."""
        self.holds = Durations()
        """Time from a grant to the proposal that ends it, for any reason."""
        self.give_ups = GiveUps()

    def timed_out(self, waiter: Waiter, key: bytes, paused: bool = False) -> None:
        """Count a call that has ended with a timeout, for its key and for the history."""
        add_count(self.key_timeouts, key, 1)
        if waiter.has_limited_wait and not paused:
            add_count(self.key_failed_waits, key, 1)
        if waiter.wait_ms:
            self.give_ups.add(waiter, key, waiter.due_ns, cancelled=False)

    def take_give_ups(self, now_ns: int) -> list[EndedCalls]:
        """Count the lapsed calls that have not asked again, and return the new rows for the history."""
        for waiter, key in self.give_ups.pop_unrenewed(now_ns):
            self.counters["timeout"] += 1
            self.timed_out(waiter, key)
        return self.give_ups.take(now_ns)
