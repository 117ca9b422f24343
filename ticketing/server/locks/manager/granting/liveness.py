"""Finds out whether a waiting client still runs. Each session is in one of four states:

    UNCHECKABLE --clock sample--> ANSWERING --check--> PROBED --five ticks--> SILENT
                                      ^                   |                      |
                                      +-- any input, or its last waiter leaves --+

A probe is a keep-alive, which libraries answer with a clock sample. `lost_clients` decides whom to check, and what
each state means for a queue.
"""

from collections import OrderedDict, deque
from typing import Final

from ticketing.common.units import MS, NEVER_NS
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import ActiveKey
from ticketing.server.locks.manager.session import ANSWERING, PROBED, SILENT, ManagerSession

TICK_NS: Final = 100 * MS
SILENT_TICKS: Final = 5
"""The time allowed for an answer. It is counted in ticks, so that a stall of the leader uses up only one."""
CHECKS_PER_SLICE = 1_000
UNBLOCKS_PER_SLICE = 2_000
"""One session's check can hold up a key for each of its waiters."""


class _Check:
    """The timer of a session that is PROBED or SILENT."""

    __slots__ = ("due_ns", "keys", "ticks")

    def __init__(self, due_ns: int) -> None:
        self.due_ns = due_ns
        self.ticks = 0
        self.keys: dict[ActiveKey, None] = {}
        """The keys to settle when it answers or turns out to be silent."""


class Liveness:
    """Probes a session until it answers or has no waiter left."""

    def __init__(self, waiters: WaitQueues) -> None:
        self.to_probe: list[ManagerSession] = []
        """The node sends each of these a keep-alive, at a pace that suits the client, and clears the list."""
        self.checks: OrderedDict[ManagerSession, _Check] = OrderedDict()
        """Ordered by their next tick."""
        self._waiters = waiters
        self._to_unblock: deque[ActiveKey] = deque()
        self._unblocks_left = UNBLOCKS_PER_SLICE

    def check(self, session: ManagerSession, now_ns: int, blocked: ActiveKey | None = None) -> None:
        """Start checking a session, unless that has begun. `blocked` is a key that waits for the result."""
        if session not in self.checks:
            self.checks[session] = _Check(now_ns + TICK_NS)
            session.liveness = PROBED
            self.to_probe.append(session)
        if blocked is not None:
            self.checks[session].keys[blocked] = None

    def end_check(self, session: ManagerSession) -> None:
        """Stop checking a session, and settle the keys that waited for it."""
        session.liveness = ANSWERING
        if session in self.checks:
            self._to_unblock.extend(self.checks.pop(session).keys)
            self._unblock()

    def _unblock(self) -> None:
        while self._to_unblock and self._unblocks_left:
            self._unblocks_left -= 1
            self._waiters.unblocked[self._to_unblock.popleft()] = None

    @property
    def next_due_ns(self) -> int:
        """When `run_due` has work."""
        return 0 if self._to_unblock else self._next_tick_ns()

    def _next_tick_ns(self) -> int:
        return next(iter(self.checks.values())).due_ns if self.checks else NEVER_NS

    def run_due(self, now_ns: int) -> None:
        """Advance one slice of the checks by a tick."""
        self._unblocks_left = UNBLOCKS_PER_SLICE
        self._unblock()
        for _ in range(CHECKS_PER_SLICE):
            if self._next_tick_ns() > now_ns:
                break
            session, check = next(iter(self.checks.items()))
            if not self._waiters.count_of_session(session):
                self.end_check(session)
                continue
            check.due_ns = now_ns + TICK_NS
            check.ticks += 1
            self.checks.move_to_end(session)
            self.to_probe.append(session)
            if check.ticks == SILENT_TICKS:
                session.liveness = SILENT
                self._to_unblock.extend(check.keys)
                self._unblock()
