"""Compute the replicated state's checksum on request, so that replicas can be compared.

Checksums are comparable only at equal indexes. The caller therefore asks all nodes for an index slightly ahead of
them. Each node starts at exactly that index and works in slices. An idle node that does not reach it in time uses
its current index.
"""

from collections.abc import Callable
from typing import NamedTuple

from ticketing.common.units import MS, SECOND
from ticketing.server.locks.table.checksum import TableChecksum
from ticketing.server.node.errors import CannotError
from ticketing.server.node.state.replicated import ReplicatedState
from ticketing.server.raft.quorum import EVERYTHING

REQUESTS_MAX = 4
"""Concurrent requests. Each may retain a copy of the records that change while it runs."""
REACH_NS = 3 * SECOND
"""How long a request waits for its index."""
SLICE = 500
SLICE_NS = 2 * MS


class StateChecksum(NamedTuple):
    """The checksum of the whole replicated state at one index."""

    applied_index: int
    checksum: int
    held: int
    """The number of locks held at that index."""


ChecksumCallback = Callable[[StateChecksum | None], None]
"""Called once. The argument is None if the state was replaced or dropped."""


class _Computation:
    __slots__ = ("done", "held", "index", "rest", "table")

    def __init__(self, state: ReplicatedState, done: ChecksumCallback) -> None:
        self.done = done
        self.index = state.applied_index
        self.held = len(state.table.held)
        self.rest = state.checksum_without_table()
        self.table = TableChecksum(state.table.begin_snapshot())


class Checksums:
    """The pending checksum requests."""

    def __init__(self) -> None:
        self._waiting: list[tuple[int, int, ChecksumCallback]] = []
        """The index, deadline and callback of each request that has not started."""
        self._running: list[_Computation] = []
        self.busy = False
        """There is work for `step` now."""
        self.next_index = EVERYTHING
        """Call `applied` after applying this index."""

    @property
    def pending(self) -> bool:
        """Whether any request is running or waiting."""
        return bool(self._running or self._waiting)

    def request(self, state: ReplicatedState, index: int, now_ns: int, done: ChecksumCallback) -> None:
        """Request the checksum at `index`, or at the current index if that is higher."""
        if len(self._waiting) + len(self._running) >= REQUESTS_MAX:
            raise CannotError("busy", f"{REQUESTS_MAX} checksums are already running; retry in a moment")
        if index <= state.applied_index:
            self._running.append(_Computation(state, done))
            self.busy = True
        else:
            self._waiting.append((index, now_ns + REACH_NS, done))
            self._update_next_index()

    def applied(self, state: ReplicatedState) -> None:
        """Start the requests whose index has been reached."""
        self._begin(state, [job for job in self._waiting if job[0] <= state.applied_index])

    def step(self, state: ReplicatedState, now_ns: int, clock_ns: Callable[[], int]) -> None:
        """Run one slice. Call this on every tick while `pending`, and promptly while `busy`."""
        self._begin(state, [job for job in self._waiting if job[1] <= now_ns])
        until_ns = now_ns + SLICE_NS
        while self._running and clock_ns() <= until_ns:
            job = self._running[0]
            found = job.table.step(SLICE)
            if found is not None:
                del self._running[0]
                self.busy = bool(self._running)
                job.done(StateChecksum(job.index, found ^ job.rest, job.held))

    def drop(self) -> None:
        """Fail all requests. Call this before the state's table is freed."""
        waiting, self._waiting = self._waiting, []
        running, self._running = self._running, []
        self.busy, self.next_index = False, EVERYTHING
        for _, _, done in waiting:
            done(None)
        for job in running:
            job.table.close()
            job.done(None)

    def _begin(self, state: ReplicatedState, due: list[tuple[int, int, ChecksumCallback]]) -> None:
        if due:
            self._waiting = [job for job in self._waiting if job not in due]
            self._running += [_Computation(state, done) for _, _, done in due]
            self.busy = True
            self._update_next_index()

    def _update_next_index(self) -> None:
        self.next_index = min((index for index, _, _ in self._waiting), default=EVERYTHING)
