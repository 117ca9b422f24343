"""Measures the time without grants while a majority could serve.

A majority *could serve* if its voters are running, have good clocks and no resource limit, are fully connected, and
are each reachable by some client. A leader with such a majority keeps its role, so clients must reach it too.
Failure detection, election and leader discovery all count towards the measured time.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Sequence
from itertools import combinations, pairwise
from typing import NamedTuple

from ticketing.server.raft import quorum


def majority(
    fit: Collection[str],
    nodes: int,
    connected: Callable[[str, str], bool],
    reached: Callable[[str], bool],
    leader: str | None = None,
) -> bool:
    """Return whether a majority of the healthy (`fit`) nodes could serve."""
    enough = quorum.majority(nodes)
    if leader is not None and leader in fit and not reached(leader):
        followers = sum(connected(leader, other) for other in fit if other != leader)
        if followers + 1 >= enough:
            return False  # no voter has a reason to elect another
    usable = [name for name in sorted(fit) if reached(name)]
    return any(
        all(connected(one, other) for one, other in combinations(group, 2))
        for group in combinations(usable, enough)
    )


class Gap(NamedTuple):
    """A period without a grant, in seconds."""

    seconds: float
    began: float


class Timeline:
    """The periods in which a majority could serve."""

    def __init__(self) -> None:
        self.spans: list[tuple[float, float]] = []
        self._since: float | None = None
        self._over = False

    def note(self, at: float, could_serve: bool) -> None:
        """Record the state from this time on. Times must not decrease."""
        if self._over:
            return
        if could_serve and self._since is None:
            self._since = at
        elif not could_serve and self._since is not None:
            self.spans.append((self._since, at))
            self._since = None

    def finish(self, at: float) -> None:
        """Ignore everything after this time."""
        self.note(at, False)
        self._over = True

    @property
    def total(self) -> float:
        return sum(end - begin for begin, end in self.spans)

    def gaps(self, grants: Sequence[float]) -> list[Gap]:
        """Return the gaps between the sorted `grants` within those periods, longest first."""
        found: list[Gap] = []
        for begin, end in self.spans:
            inside = grants[bisect_left(grants, begin) : bisect_right(grants, end)]
            moments = [begin, *inside, end]
            found.extend(Gap(later - earlier, earlier) for earlier, later in pairwise(moments))
        return sorted(found, reverse=True)
