"""Requests that wait for a read barrier.

A reply that needs no log entry, such as "not held", is true only if this node was still the leader after the
request arrived. A barrier is the round of majority acknowledgements that proves it.
"""

from collections import deque

from ticketing.common.units import NEVER_NS
from ticketing.server.locks.manager.records import Request


class BarrierQueue:
    """Holds requests until a barrier that began after their arrival has passed."""

    def __init__(self) -> None:
        self.wanted = False
        """Some request needs a new barrier."""
        self.ready = False
        """`pop` has a request to return."""
        self.confirmed_ns = -NEVER_NS
        """When a barrier last passed or an entry of this term was applied. The manager sets it."""
        self._unassigned: list[Request] = []
        self._assigned: deque[tuple[int, Request]] = deque()
        self._passed = 0

    def add(self, request: Request) -> None:
        """Make a request wait for the next barrier."""
        self._unassigned.append(request)
        self.wanted = True

    def begin(self, barrier_id: int) -> None:
        """Assign all new requests to a barrier that has not been sent yet.

        Ids never decrease within a term. Id 0 means that Raft has lost leadership, and must never count as passed.
        """
        if barrier_id:
            self._assigned.extend((barrier_id, request) for request in self._unassigned)
            self._unassigned.clear()
        self.wanted = False

    def passed(self, barrier_id: int) -> None:
        """Record that this barrier, and with it every earlier one, has passed."""
        self._passed = max(self._passed, barrier_id)
        self.ready = bool(self._assigned) and self._assigned[0][0] <= self._passed

    def pop(self) -> Request:
        """Remove and return the oldest request. Call this only while `ready` is true."""
        _, request = self._assigned.popleft()
        self.passed(self._passed)
        return request

    def unanswered(self) -> list[Request]:
        """Return every request that is still here."""
        return [*self._unassigned, *(request for _, request in self._assigned)]
