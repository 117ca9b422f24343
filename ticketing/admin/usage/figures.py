"""Compute the statistics of one group of grants in a single pass. This module does no I/O."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Sequence
from heapq import heappop, heappush
from itertools import accumulate
from typing import NamedTuple

from ticketing.admin.usage.groups import Chunk
from ticketing.reports.models import Use

EXACT_VALUES = 100_000
"""A distribution with more distinct values rounds them to three digits, which bounds its memory."""
COLUMNS = 60


class Window(NamedTuple):
    """The period that the statistics cover, in Unix milliseconds."""

    from_ms: int
    to_ms: int

    @property
    def length_ms(self) -> int:
        """At least 1, so that it can divide."""
        return max(1, self.to_ms - self.from_ms)


class Spread(NamedTuple):
    """Nearest-rank percentiles of some durations. Each is None if there is no duration."""

    median_ms: int | None = None
    p95_ms: int | None = None
    max_ms: int | None = None
    total_ms: int | None = None


class Figures(NamedTuple):
    """The statistics of one key or token name."""

    name: str
    grants: int
    """Those that began in the period. The waits are theirs, and the holds are those of the ended ones."""
    gave_up: int
    unknown_waits: int
    wait: Spread
    hold: Spread
    mean_in_use: float
    """The mean number of permits that were held. A lock is one permit."""
    limit: int | None
    """The latest limit."""
    full_share: float | None
    """The share of time in which no permit was free, or a call waited for a key with weights.

    It leaves out the time in which the limit is unknown.
    """


class Distribution:
    """Counts durations."""

    def __init__(self) -> None:
        self._counts: Counter[int] = Counter()
        self._max_ms = self._total_ms = 0

    def add(self, values_ms: Sequence[int]) -> None:
        """Count more durations."""
        if not values_ms:
            return
        self._counts.update(values_ms)
        self._max_ms = max(self._max_ms, max(values_ms))  # noqa: PLW3301 - unpacking would copy them
        self._total_ms += sum(values_ms)
        if len(self._counts) > EXACT_VALUES:
            exact, self._counts = self._counts, Counter()
            for value, count in exact.items():
                self._counts[round(value, 3 - len(str(value)))] += count

    def spread(self) -> Spread:
        """Return the percentiles. The longest duration and the total are always exact."""
        if not self._counts:
            return Spread()
        values = sorted(self._counts)
        ranks = list(accumulate(map(self._counts.__getitem__, values)))
        median, p95 = (values[bisect_left(ranks, ranks[-1] * each / 100)] for each in (50, 95))
        return Spread(min(median, self._max_ms), min(p95, self._max_ms), self._max_ms, self._total_ms)


class Timeline:
    """One key's waits and use in `COLUMNS` equal parts of the period."""

    def __init__(self, window: Window) -> None:
        self.window = window
        self.step_ms = window.length_ms / COLUMNS
        self.wait_max_ms: list[int | None] = [None] * COLUMNS
        """The longest known wait of the calls that were granted in each part."""
        self.mean_in_use = [0.0] * COLUMNS
        self.gave_up = [0] * COLUMNS

    def column(self, time_ms: float) -> int:
        """Return the part that has a time of the period."""
        column = int((time_ms - self.window.from_ms) / self.step_ms)
        return column if column < COLUMNS else COLUMNS - 1

    def add_calls(self, uses: Sequence[Use], gave_up: Iterable[tuple[float, int]]) -> None:
        """Add the grants with a known wait, and the calls that gave up, all within the period."""
        longest = self.wait_max_ms
        times_ms, waits_ms = [use.granted_ms for use in uses], [use.waited_ms or 0 for use in uses]
        if uses and self.column(min(times_ms)) == self.column(max(times_ms)):
            times_ms, waits_ms = times_ms[:1], [max(waits_ms)]
        for column, waited_ms in zip(map(self.column, times_ms), waits_ms, strict=True):
            if waited_ms >= (longest[column] or 0):
                longest[column] = waited_ms
        for time_ms, calls in gave_up:
            self.gave_up[self.column(time_ms)] += calls

    def add_use(self, from_ms: float, to_ms: float, permits: int) -> tuple[int, int]:
        """Add a time in which this many permits were held. Return the last part that it reaches, and its end."""
        first, last = self.column(from_ms), self.column(to_ms)
        for column in range(first, last):
            edge_ms = self.window.from_ms + (column + 1) * self.step_ms
            self.mean_in_use[column] += permits * (edge_ms - from_ms) / self.step_ms
            from_ms = edge_ms
        self.mean_in_use[last] += permits * (to_ms - from_ms) / self.step_ms
        return last, int(self.window.from_ms + (last + 1) * self.step_ms)


type _Held = tuple[int, int, int, int, int | None]
"""A grant's wait, start, end, weight and limit."""


class Occupancy:
    """Follows the number of permits in use on one key. It takes the grants in the order of their fencing tokens."""

    def __init__(self, window: Window, timeline: Timeline | None = None) -> None:
        self._window, self._timeline = window, timeline
        self._now_ms = window.from_ms
        self._ends: list[tuple[int, int]] = []
        """A heap of the end and the weight of each grant that is held at `_now_ms`."""
        self._in_use = self._full_ms = self._unknown_ms = 0
        self._is_new = True
        self._has_weights = False
        """A heavy call can wait beside free permits. So from the first one on, a wait also makes the key full."""
        self.limit: int | None = None

    def add(self, grants: Sequence[_Held]) -> None:
        """Add grants. One that seems to begin before its predecessor, by another clock, begins with it."""
        if self._is_new and grants:
            self._is_new, self.limit = False, grants[0][-1]
        self._follow(grants)

    def full_share(self) -> float | None:
        """Finish, and return `Figures.full_share`."""
        self._follow([(0, self._window.to_ms, self._window.to_ms, 0, self.limit)])
        known_ms = self._window.length_ms - self._unknown_ms
        return self._full_ms / known_ms if known_ms > 0 and not self._is_new else None

    def _follow(self, grants: Iterable[_Held]) -> None:
        """This loop runs twice for each grant, so it keeps its state in local variables and seldom calls."""
        ends, timeline, last_ms = self._ends, self._timeline, self._window.to_ms
        now_ms, in_use, limit, has_weights = self._now_ms, self._in_use, self.limit, self._has_weights
        full_ms = unknown_ms = used_ms = column = 0
        edge_ms = now_ms  # `used_ms` belongs to the timeline's column that ends then.
        for waited_ms, start_ms, end_ms, weight, next_limit in grants:
            has_weights = has_weights or weight > 1
            # Calls are served in order, so until this grant begins, a call waits exactly while this one does.
            arrived_ms = start_ms - waited_ms if has_weights else last_ms
            if start_ms > last_ms:
                start_ms = last_ms
            has_begun = False
            while not has_begun:
                if ends and ends[0][0] <= start_ms:
                    to_ms, freed = heappop(ends)
                else:
                    to_ms, freed, has_begun = start_ms, -weight, True
                if to_ms > now_ms:
                    if limit is None:
                        unknown_ms += to_ms - now_ms
                    elif in_use >= limit:
                        full_ms += to_ms - now_ms
                    elif to_ms > arrived_ms:
                        full_ms += to_ms - max(now_ms, arrived_ms)
                    if to_ms <= edge_ms:
                        used_ms += in_use * (to_ms - now_ms)
                    elif timeline:
                        timeline.mean_in_use[column] += used_ms / timeline.step_ms
                        used_ms, (column, edge_ms) = 0, timeline.add_use(now_ms, to_ms, in_use)
                    now_ms = to_ms
                in_use -= freed
            limit = next_limit
            heappush(ends, (end_ms, weight))
        if timeline:
            timeline.mean_in_use[column] += used_ms / timeline.step_ms
        self._now_ms, self._in_use, self.limit, self._has_weights = now_ms, in_use, limit, has_weights
        self._full_ms, self._unknown_ms = self._full_ms + full_ms, self._unknown_ms + unknown_ms


class Estimate(NamedTuple):
    """What the recorded calls would have met with another limit."""

    limit: int
    grants: int
    wait: Spread
    full_share: float | None


class CannotReplayError(Exception):
    """The recorded grants do not fit the replay. The text says why."""

    def __init__(self, why: str, lowest_limit: int | None = None) -> None:
        super().__init__(why)
        self.lowest_limit = lowest_limit
        """The lowest limit that would fit, if any does."""


class Replay:
    """Serves the recorded calls of one key again with another limit.

    The order of the fencing tokens is the order of the queue, so no call starts before the one granted ahead of it.
    """

    def __init__(self, window: Window, limit: int) -> None:
        self._window, self._limit = window, limit
        self._free = limit
        self._ends: list[tuple[int, int]] = []
        self._start_ms = self._grants = self._heaviest = 0
        self._waits = Distribution()
        self._occupancy = Occupancy(window)

    def add(self, uses: Iterable[Use]) -> None:
        """Replay more grants. One with an unknown wait arrives when it was granted. Raises `CannotReplayError`."""
        waits, served = [], []
        for use in uses:
            if use.shared:
                raise CannotReplayError("it has readers, who take no permits")
            if use.weight > self._limit:
                self._heaviest = max(self._heaviest, use.weight)
                continue
            counts = use.granted_ms >= self._window.from_ms
            # The queue before the period is unknown, so an earlier grant keeps its time.
            arrived_ms = use.granted_ms - ((use.waited_ms or 0) if counts else 0)
            start_ms = max(arrived_ms, self._start_ms)
            while self._free < use.weight:
                end_ms, permits = heappop(self._ends)
                start_ms, self._free = max(start_ms, end_ms), self._free + permits
            end_ms = start_ms + use.last_ms - use.granted_ms
            heappush(self._ends, (end_ms, use.weight))
            self._start_ms, self._free = start_ms, self._free - use.weight
            served.append((start_ms - arrived_ms, start_ms, end_ms, use.weight, self._limit))
            if counts:
                waits.append(start_ms - arrived_ms)
        self._occupancy.add(served)
        self._grants += len(waits)
        self._waits.add(waits)

    def estimate(self) -> Estimate:
        """Finish, and return the result. Raises `CannotReplayError` if a grant had a weight above the limit."""
        if weight := self._heaviest:
            why = f"one of its grants had a weight of {weight:,}, which a limit of {self._limit:,} can never serve"
            raise CannotReplayError(why, weight)
        return Estimate(self._limit, self._grants, self._waits.spread(), self._occupancy.full_share())


def figures_of(
    name: str,
    chunks: Iterable[Chunk],
    window: Window,
    *,
    whole_key: bool,
    timeline: Timeline | None = None,
    replay: Replay | None = None,
) -> Figures:
    """Return a group's statistics, and fill `timeline` and `replay`.

    `whole_key` means that the group has every grant of one key. Nothing else shows when the key was full.
    """
    from_ms, to_ms = window
    waits, holds, occupancy = Distribution(), Distribution(), Occupancy(window, timeline)
    grants = known_waits = gave_up = used_ms = 0
    for chunk in chunks:
        uses = [use for use in chunk.uses if use.last_ms >= from_ms and use.granted_ms <= to_ms]
        begun = [use for use in uses if use.granted_ms >= from_ms]
        known = [use for use in begun if use.waited_ms is not None]
        given_up = [each for each in chunk.gave_up if from_ms <= each[0] <= to_ms]
        grants, known_waits = grants + len(begun), known_waits + len(known)
        gave_up += sum(calls for _, calls in given_up)
        waits.add([use.waited_ms or 0 for use in known])
        holds.add([use.last_ms - use.granted_ms for use in begun if use.ended])
        for use in uses:
            start_ms, end_ms = use.granted_ms, use.last_ms
            if start_ms < from_ms or end_ms > to_ms:
                start_ms, end_ms = max(start_ms, from_ms), min(end_ms, to_ms)
            used_ms += use.weight * (end_ms - start_ms)
        if whole_key or timeline:
            occupancy.add(
                [(use.waited_ms or 0, use.granted_ms, use.last_ms, use.weight, use.limit) for use in uses]
            )
        if timeline:
            timeline.add_calls(known, given_up)
        if replay:
            replay.add(uses)
    full_share = occupancy.full_share()
    return Figures(
        name,
        grants,
        gave_up,
        grants - known_waits,
        waits.spread(),
        holds.spread(),
        used_ms / window.length_ms,
        occupancy.limit,
        full_share if whole_key else None,
    )
