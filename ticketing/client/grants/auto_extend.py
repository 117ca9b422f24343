"""Extend leases while their blocks run.

A lease is extended when a third of it has passed. Extension stops on release, on loss, when it is denied, at the
ticket's time limit and when the broker closes. All leases share one timer, so a short block costs no thread switch.
"""

from __future__ import annotations

import asyncio
from functools import partial

from ticketing.client.grants.lease import LeaseState
from ticketing.client.net.dispatcher import Dispatcher
from ticketing.client.net.requests import UNANSWERED, UNCONFIRMED, Extension
from ticketing.client.net.retries import RETRY_NS
from ticketing.client.net.timer import DeadlineTimer
from ticketing.client.system.futures import post
from ticketing.protocol.frames import DENIED
from ticketing.units import MS, NEVER_NS, RATE_PER_MILLE, SECOND

PAUSE_MIN_NS = 100 * MS
_SCAN_NS = 20_000
"""Minimum pause between scans, per lease."""


def extend_at_ns(end_ns: int, lease_s: int) -> int:
    """Return when a third of the lease has passed."""
    return end_ns - lease_s * SECOND * RATE_PER_MILLE // 1500


def pause_ns(lease_s: int) -> int:
    """Return the pause after a failure. It is also the longest sleep, because timers may stop during suspend."""
    return max(lease_s * SECOND // 12, PAUSE_MIN_NS)


class AutoExtender:
    """Extends a set of leases through one dispatcher. Any thread may call `add` and `discard`."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.leases: dict[LeaseState, None] = {}
        self._dispatcher = dispatcher
        self._in_flight: dict[LeaseState, Extension] = {}
        self._timer = DeadlineTimer(dispatcher.loop, dispatcher.clock, self._scan)

    def add(self, lease: LeaseState, now: int) -> None:
        """Start extending a lease."""
        self.leases[lease] = None
        # At or before `_next_check_ns`, which costs more than the rest of a short block's extension.
        twelfth_ns = lease.lease_s * (SECOND // 12)
        pause_ends_ns, due_ns = now + twelfth_ns, lease.end_ns - 8 * twelfth_ns
        if pause_ends_ns < self._timer.at_ns or due_ns < self._timer.at_ns:
            post(self._dispatcher.loop, self._timer.wake_by, min(pause_ends_ns, due_ns))

    def discard(self, lease: LeaseState) -> None:
        """Stop extending a lease, and withdraw an unanswered extension."""
        self.leases.pop(lease, None)
        if self._in_flight and (request := self._in_flight.get(lease)):
            post(self._dispatcher.loop, self._dispatcher.retries.finish, request, UNANSWERED)

    def _scan(self, now: int) -> None:
        if self._dispatcher.retries.stopped:
            return
        earliest = NEVER_NS
        for lease in list(self.leases):
            if lease.release_started or lease.detached or lease.is_lost(now) or now >= lease.extend_until_ns:
                self.leases.pop(lease, None)
                continue
            check_ns = _next_check_ns(lease, now)
            if check_ns <= now:
                self._extend(lease, now)
                check_ns = now + pause_ns(lease.lease_s)
            earliest = min(earliest, check_ns)
        self._timer.wake_by(max(earliest, now + min(_SCAN_NS * len(self.leases), PAUSE_MIN_NS)))

    def _extend(self, lease: LeaseState, now: int) -> None:
        if lease in self._in_flight:
            return
        # A response after the lease's end would be useless, so retries stop there.
        request = self._in_flight[lease] = lease.new_extension(
            lease.lease_s, min(now + RETRY_NS, lease.end_ns)
        )
        request.wait(self._dispatcher.loop).add_done_callback(partial(self._finished, lease))
        if not self._dispatcher.retries.add(request):
            request.resolve(UNANSWERED)

    def _finished(self, lease: LeaseState, _: asyncio.Future[int]) -> None:
        request = self._in_flight.pop(lease)
        dispatcher = self._dispatcher
        if (
            request.outcome not in UNCONFIRMED
            or lease.release_started
            or lease.detached
            or dispatcher.retries.stopped
        ):
            return
        denied = request.outcome == DENIED
        lease.next_extension_ns = NEVER_NS if denied else dispatcher.clock() + pause_ns(lease.lease_s)
        dispatcher.settings.logger.warning(
            "%s (%.1f s are left)", str(dispatcher.retries.failure(request)), lease.remaining_s()
        )


def _next_check_ns(lease: LeaseState, now: int) -> int:
    due_ns = max(extend_at_ns(lease.end_ns, lease.lease_s), lease.next_extension_ns)
    return min(due_ns, now + pause_ns(lease.lease_s))
