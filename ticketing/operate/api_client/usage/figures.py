"""Compute the statistics of one group of grants in a single pass. This module does no I/O.

`figures_of` counts the waits and the holds in two `Distribution`s. For one key, a `_Sweep` also cuts the period into
`Stretch`es. `_FullTime` adds up the stretches in which the key was full, and a `Timeline` makes a chart of them.

The loops run over millions of grants. So each step takes a whole chunk, and seldom calls a function for one grant.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Sequence
from heapq import heappop, heappush
from itertools import accumulate
from typing import NamedTuple

import msgspec

from ticketing.operate.api_client.usage.groups import Chunk
from ticketing.protocol.reports.models import Use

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


class Stretch(msgspec.Struct, gc=False):
    """A part of the period in which no grant of one key began or ended."""

    from_ms: int
    to_ms: int
    in_use: int
    """The number of permits that were held."""
    limit: int | None
    next_grant: Use
    """Calls are served in order, so during the stretch some call waited exactly while this grant's call did."""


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

    def add_use(self, stretches: Sequence[Stretch]) -> None:
        """Add the permits that were held in consecutive stretches."""
        # Most stretches end in the column in which they begin, so their sum is divided only once.
        column = permit_ms = 0
        column_end_ms = self.window.from_ms
        for stretch in stretches:
            if stretch.to_ms <= column_end_ms:
                permit_ms += stretch.in_use * (stretch.to_ms - stretch.from_ms)
            else:
                self.mean_in_use[column] += permit_ms / self.step_ms
                column, permit_ms = self._add_across_columns(stretch), 0
                column_end_ms = int(self._end_ms(column))
        self.mean_in_use[column] += permit_ms / self.step_ms

    def _add_across_columns(self, stretch: Stretch) -> int:
        """Give each column its share of a stretch, and return the last of those columns."""
        from_ms: float = stretch.from_ms
        first, last = self.column(from_ms), self.column(stretch.to_ms)
        for column in range(first, last + 1):
            to_ms = stretch.to_ms if column == last else self._end_ms(column)
            self.mean_in_use[column] += stretch.in_use * (to_ms - from_ms) / self.step_ms
            from_ms = to_ms
        return last

    def _end_ms(self, column: int) -> float:
        return self.window.from_ms + (column + 1) * self.step_ms


class _Sweep:
    """Moves through the period from grant to grant of one key, and cuts the period into stretches."""

    def __init__(self, window: Window, limit: int | None) -> None:
        self._now_ms, self._to_ms = window
        self._ends: list[tuple[int, int]] = []
        """A heap of the end and the weight of each grant that is held at `_now_ms`."""
        self._in_use = 0
        self.limit = limit
        """The limit of the latest grant."""

    def advance(self, grants: Iterable[Use]) -> list[Stretch]:
        """Move to the start of each grant in turn, and return the stretches on the way.

        Time never runs backwards: a grant that seems to begin before its predecessor, by another clock, begins with it.
        """
        ends, now_ms, in_use, limit = self._ends, self._now_ms, self._in_use, self.limit
        stretches = []
        for grant in grants:
            start_ms = grant.granted_ms
            if start_ms > self._to_ms:  # `min` would add a call for each grant
                start_ms = self._to_ms
            while ends and ends[0][0] <= start_ms:
                end_ms, weight = heappop(ends)
                if end_ms > now_ms:
                    stretches.append(Stretch(now_ms, end_ms, in_use, limit, grant))
                    now_ms = end_ms
                in_use -= weight
            if start_ms > now_ms:
                stretches.append(Stretch(now_ms, start_ms, in_use, limit, grant))
                now_ms = start_ms
            heappush(ends, (grant.last_ms, grant.weight))
            in_use, limit = in_use + grant.weight, grant.limit
        self._now_ms, self._in_use, self.limit = now_ms, in_use, limit
        return stretches

    def finish(self) -> list[Stretch]:
        """Return the stretches from the last grant to the end of the period."""
        return self.advance([Use(0, "", None, self._to_ms, self._to_ms, limit=self.limit, weight=0)])


class _FullTime:
    """Adds up the time in which one key was full."""

    def __init__(self) -> None:
        self._full_ms = self._unknown_limit_ms = 0

    def add(self, stretches: Iterable[Stretch], *, count_waits: bool) -> None:
        """Add the time without a free permit. With `count_waits`, also add the time in which a call waited."""
        for stretch in stretches:
            if stretch.limit is None:
                self._unknown_limit_ms += stretch.to_ms - stretch.from_ms
            elif stretch.in_use >= stretch.limit:
                self._full_ms += stretch.to_ms - stretch.from_ms
            elif count_waits:
                arrived_ms = stretch.next_grant.granted_ms - (stretch.next_grant.waited_ms or 0)
                if arrived_ms <= stretch.from_ms:
                    self._full_ms += stretch.to_ms - stretch.from_ms
                elif arrived_ms < stretch.to_ms:
                    self._full_ms += stretch.to_ms - arrived_ms

    def share_of(self, window: Window) -> float | None:
        """Return `Figures.full_share`."""
        known_ms = window.length_ms - self._unknown_limit_ms
        return self._full_ms / known_ms if known_ms > 0 else None


class Occupancy:
    """Follows the number of permits in use on one key. It takes the grants in the order of their fencing tokens."""

    def __init__(self, window: Window, timeline: Timeline | None = None) -> None:
        self._window, self._timeline = window, timeline
        self._sweep: _Sweep | None = None
        """It begins with the first grant, whose limit also applies to the time before that grant."""
        self._full_time = _FullTime()
        self._has_weights = False
        """A heavy call can wait beside free permits. So from the first one on, a wait also makes the key full."""

    @property
    def limit(self) -> int | None:
        """The latest limit."""
        return self._sweep.limit if self._sweep else None

    def add(self, grants: Sequence[Use]) -> None:
        """Add the next grants."""
        if not grants:
            return
        sweep = self._sweep = self._sweep or _Sweep(self._window, grants[0].limit)
        if not self._has_weights and (first_heavy := _first_heavy(grants)) is not None:
            self._measure(sweep.advance(grants[:first_heavy]))
            self._has_weights, grants = True, grants[first_heavy:]
        self._measure(sweep.advance(grants))

    def full_share(self) -> float | None:
        """Finish, and return `Figures.full_share`."""
        if self._sweep is None:
            return None
        self._measure(self._sweep.finish())
        return self._full_time.share_of(self._window)

    def _measure(self, stretches: Sequence[Stretch]) -> None:
        self._full_time.add(stretches, count_waits=self._has_weights)
        if self._timeline:
            self._timeline.add_use(stretches)


def _first_heavy(grants: Sequence[Use]) -> int | None:
    """Return the position of the first grant that has more than one permit."""
    for position, grant in enumerate(grants):
        if grant.weight > 1:
            return position
    return None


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
            in_period = use.granted_ms >= self._window.from_ms
            # The queue before the period is unknown, so an earlier grant keeps its time.
            arrived_ms = use.granted_ms - ((use.waited_ms or 0) if in_period else 0)
            start_ms = max(arrived_ms, self._start_ms)
            while self._free < use.weight:
                end_ms, permits = heappop(self._ends)
                start_ms, self._free = max(start_ms, end_ms), self._free + permits
            end_ms = start_ms + use.last_ms - use.granted_ms
            heappush(self._ends, (end_ms, use.weight))
            self._start_ms, self._free = start_ms, self._free - use.weight
            waited_ms = start_ms - arrived_ms
            served.append(
                Use(
                    use.token,
                    use.key,
                    None,
                    start_ms,
                    end_ms,
                    True,
                    waited_ms,
                    self._limit,
                    False,
                    use.weight,
                )
            )
            if in_period:
                waits.append(waited_ms)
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
    grants = known_waits = gave_up = permit_ms = 0
    for chunk in chunks:
        uses = [use for use in chunk.uses if use.last_ms >= from_ms and use.granted_ms <= to_ms]
        begun = [use for use in uses if use.granted_ms >= from_ms]
        known = [use for use in begun if use.waited_ms is not None]
        given_up = [each for each in chunk.gave_up if from_ms <= each[0] <= to_ms]
        grants, known_waits = grants + len(begun), known_waits + len(known)
        gave_up += sum(calls for _, calls in given_up)
        waits.add([use.waited_ms or 0 for use in known])
        holds.add([use.last_ms - use.granted_ms for use in begun if use.ended])
        permit_ms += _permit_ms(uses, window)
        if whole_key or timeline:
            occupancy.add(uses)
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
        permit_ms / window.length_ms,
        occupancy.limit,
        full_share if whole_key else None,
    )


def _permit_ms(uses: Iterable[Use], window: Window) -> int:
    """Return the time for which the grants were held within the period, multiplied by their weights."""
    from_ms, to_ms = window
    total = 0
    for use in uses:
        start_ms, end_ms = use.granted_ms, use.last_ms
        if start_ms < from_ms or end_ms > to_ms:
            start_ms, end_ms = max(start_ms, from_ms), min(end_ms, to_ms)
        total += use.weight * (end_ms - start_ms)
    return total
