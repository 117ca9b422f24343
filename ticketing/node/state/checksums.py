"""Whether all nodes have the same state: each tells the checksum of its own at an index that the asker names (spec 6).

States can be compared at equal index alone. Whoever compares asks every node for the same index, a little ahead of
all; each begins when it has applied exactly that far, and reckons in slices. A node that does not come so far in time,
as nothing is going on, tells of where it stands.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from ticketing.locks.table.checksum import TableChecksum
from ticketing.node.errors import CannotError
from ticketing.node.state.replicated import ReplicatedState
from ticketing.units import MS, SECOND

REQUESTS_MAX = 4
"""At a time; each may keep a copy of what changes meanwhile."""
REACH_NS = 3 * SECOND
"""How long it is waited for the index."""
SLICE = 500
SLICE_NS = 2 * MS
NEVER = 1 << 63


class StateChecksum(NamedTuple):
    """A node's whole replicated state at one index."""

    applied_index: int
    checksum: int
    held: int
    """Locks held then."""


ChecksumCallback = Callable[[StateChecksum | None], None]
"""Called once; with None where the state was replaced meanwhile, or is gone."""


class _Computation:
    """One that has begun."""

    __slots__ = ("done", "held", "index", "rest", "table")

    def __init__(self, state: ReplicatedState, done: ChecksumCallback) -> None:
        self.done = done
        self.index = state.applied_index
        self.held = len(state.table.held)
        self.rest = state.checksum_without_table()
        self.table = TableChecksum(state.table.begin_snapshot())


class Checksums:
    """Those that are asked for. Nothing of it costs anything while nobody asks."""

    def __init__(self) -> None:
        self._waiting: list[tuple[int, int, ChecksumCallback]] = []
        """Index, until when it is waited for, and whom to tell."""
        self._running: list[_Computation] = []
        self.next_index = NEVER
        """The smallest index that is waited for: `applied` is to be called when it has been applied."""

    @property
    def busy(self) -> bool:
        """Whether there is work for `step` now."""
        return bool(self._running)

    @property
    def pending(self) -> bool:
        """Whether `step` is wanted at all: also for those whose time to wait may be over."""
        return bool(self._running or self._waiting)

    def request(self, state: ReplicatedState, index: int, now_ns: int, done: ChecksumCallback) -> None:
        """Wants the checksum at this index, or at the present one where that has been passed."""
        if len(self._waiting) + len(self._running) >= REQUESTS_MAX:
            raise CannotError(
                "busy", f"{REQUESTS_MAX} checksums are being reckoned already: ask again in a moment"
            )
        if index <= state.applied_index:
            self._running.append(_Computation(state, done))
        else:
            self._waiting.append((index, now_ns + REACH_NS, done))
            self._update_next_index()

    def applied(self, state: ReplicatedState) -> None:
        """An entry was applied whose index is waited for."""
        self._begin(state, [job for job in self._waiting if job[0] <= state.applied_index])

    def step(self, state: ReplicatedState, now_ns: int, clock_ns: Callable[[], int]) -> None:
        """A slice of the work; to be called at every tick while `pending`, soon while `busy`."""
        self._begin(state, [job for job in self._waiting if job[1] <= now_ns])
        until_ns = now_ns + SLICE_NS
        while self._running and clock_ns() <= until_ns:
            job = self._running[0]
            found = job.table.step(SLICE)
            if found is not None:
                del self._running[0]
                job.done(StateChecksum(job.index, found ^ job.rest, job.held))

    def drop(self) -> None:
        """The state is replaced, or gone: whoever waits is told so. Before its table is taken apart."""
        waiting, self._waiting = self._waiting, []
        running, self._running = self._running, []
        self.next_index = NEVER
        for _, _, done in waiting:
            done(None)
        for job in running:
            job.table.close()
            job.done(None)

    def _begin(self, state: ReplicatedState, due: list[tuple[int, int, ChecksumCallback]]) -> None:
        if due:
            self._waiting = [job for job in self._waiting if job not in due]
            self._running += [_Computation(state, done) for _, _, done in due]
            self._update_next_index()

    def _update_next_index(self) -> None:
        self.next_index = min((index for index, _, _ in self._waiting), default=NEVER)
