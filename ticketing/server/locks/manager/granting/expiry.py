"""Finds expired leases and proposes their end. See design/specification.md#leases."""

from ticketing.common.units import MS
from ticketing.server.locks.manager.granting.lost_clients import LostClients
from ticketing.server.locks.manager.granting.scheduler import KeyScheduler
from ticketing.server.locks.manager.output.proposals import ProposalBuffer
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.table.table import LockTable

EXPIRIES_PER_SLICE = 256
EXPIRIES_IN_FLIGHT_MAX = 2_000
RESCAN_NS = 5 * MS
"""The pause between scans while every overdue key has a command in flight."""


class LeaseExpiry:
    """Scans the table's expiry order in slices. Callers may set only `rate_ok`."""

    def __init__(
        self,
        table: LockTable,
        keys: ActiveKeys,
        proposals: ProposalBuffer,
        scheduler: KeyScheduler,
        lost: LostClients,
    ) -> None:
        self.rate_ok = True
        """False while a majority proves this node's clock rate wrong. No lease expires during that time."""
        self.more = False
        """The last scan filled its slice."""
        self.deferred = False
        """The last scan ran out of budget."""
        self.in_flight: set[bytes] = set()
        """Overdue keys with a command in flight, which scans skip."""
        self.next_scan_ns = 0
        """No scan is needed before this time, even if a lease is overdue."""
        self._table = table
        self._keys = keys
        self._proposals = proposals
        self._scheduler = scheduler
        self._lost = lost

    def applied(self, key: bytes) -> None:
        """Record that the command of a key in `in_flight` was applied. The key may still be overdue."""
        self.in_flight.remove(key)
        self.next_scan_ns = 0

    def scan(self, now_ns: int) -> None:
        """Propose the end of one slice of the leases that have expired by this node's elapsed clock."""
        self.more = False
        paused = now_ns < self.next_scan_ns and not self.deferred
        if not self.rate_ok or self._proposals.ends_blocked or paused:
            return
        self.deferred = False
        limit = min(EXPIRIES_PER_SLICE, EXPIRIES_IN_FLIGHT_MAX - len(self.in_flight))
        overdue = self._table.overdue(now_ns, limit, self.in_flight) if limit > 0 else []
        for held in overdue:
            state = self._keys.activate(held.key)
            if not state.in_flight:
                self._lost.holder_lost(held, now_ns)
            if state.in_flight or self._scheduler.propose_end(state, held, None, now_ns, held.renewal):
                self.in_flight.add(held.key)
                self._scheduler.settle(state, now_ns)
                continue
            self._keys.drop_if_idle(state)
            self.deferred |= self._proposals.ends_blocked
            if self.deferred:
                break
        self.more = len(overdue) == EXPIRIES_PER_SLICE and not self.deferred
        due_ns = self._table.next_due_ns()
        if not self.more and due_ns is not None and due_ns <= now_ns:
            self.next_scan_ns = now_ns + RESCAN_NS
