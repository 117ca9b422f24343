"""Compute the statistics of one group of grants in a single pass. This module does no I/O.

`figures_of` counts the waits and the holds in two `Distribution`s. For one key, a `_Sweep` also cuts the period into
`Stretch`es. `_FullTime` adds up the stretches in which the key was full, and a `Timeline` makes a chart of them.
Waits, use and fullness leave out the time in which the key was paused.

The loops run over millions of grants. So each step takes a whole chunk, and seldom calls a function for one grant.
"""

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import heappop, heappush
from itertools import accumulate
from operator import attrgetter
from typing import NamedTuple

import msgspec

from ticketing.operate.api_client.usage.controls import (
    NO_CONTROLS,
    UNCONTROLLED,
    ControlHistory,
    KeyControls,
    Period,
    Phase,
    in_service,
)
from ticketing.operate.api_client.usage.groups import GAVE_UP, PAUSED, REFUSED, Chunk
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
    mean_in_use: float | None
    """The mean number of permits that were held. A lock is one permit. None if the key was paused throughout."""
    limit: int | None
    """The latest limit."""
    full_share: float | None
    """The share of time in which no permit was free, or a call waited for a key with weights.

    It leaves out the time in which the limit is unknown, the key was paused, or every slot was disabled.
    """
    refused: int = 0
    """The calls that a quota refused."""
    gave_up_paused: int = 0
    """The calls that gave up because of a pause. `gave_up` leaves them out."""
    paused_ms: int | None = None
    """How long the key was paused in the period. None for a token name."""
    in_service: int | None = None
    """`limit` without the slots that were disabled at the end of the period."""
    controls_known: bool = True
    """False if the history may lack a pause or a change of the pool that would alter these figures."""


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


type Stretch = tuple[int, int, int, int | None, Use]
"""A part of the period in which no grant of one key began or ended. A plain tuple is the quickest to build.

It has a start, an end, the number of permits that were held, the limit, and the next grant. Calls are served in order,
so during the stretch some call waited exactly while that grant's call did.
"""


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
        for from_ms, to_ms, in_use, _, _ in stretches:
            if to_ms <= column_end_ms:
                permit_ms += in_use * (to_ms - from_ms)
            else:
                self.mean_in_use[column] += permit_ms / self.step_ms
                column, permit_ms = self._add_across_columns(from_ms, to_ms, in_use), 0
                column_end_ms = int(self._end_ms(column))
        self.mean_in_use[column] += permit_ms / self.step_ms

    def _add_across_columns(self, from_ms: float, end_ms: int, in_use: int) -> int:
        """Give each column its share of a stretch, and return the last of those columns."""
        first, last = self.column(from_ms), self.column(end_ms)
        for column in range(first, last + 1):
            to_ms = end_ms if column == last else self._end_ms(column)
            self.mean_in_use[column] += in_use * (to_ms - from_ms) / self.step_ms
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
        stretches: list[Stretch] = []
        for grant in grants:
            start_ms = grant.granted_ms
            if start_ms > self._to_ms:  # `min` would add a call for each grant
                start_ms = self._to_ms
            while ends and ends[0][0] <= start_ms:
                end_ms, weight = heappop(ends)
                if end_ms > now_ms:
                    stretches.append((now_ms, end_ms, in_use, limit, grant))
                    now_ms = end_ms
                in_use -= weight
            if start_ms > now_ms:
                stretches.append((now_ms, start_ms, in_use, limit, grant))
                now_ms = start_ms
            heappush(ends, (grant.last_ms, grant.weight))
            in_use, limit = in_use + grant.weight, grant.limit
        self._now_ms, self._in_use, self.limit = now_ms, in_use, limit
        return stretches

    def finish(self) -> list[Stretch]:
        """Return the stretches from the last grant to the end of the period."""
        return self.advance([Use(0, "", None, self._to_ms, self._to_ms, limit=self.limit, weight=0)])


def _controlled(stretches: Iterable[Stretch], phases: Sequence[Phase]) -> Iterator[Stretch]:
    """Cut the stretches where the controls change. Each part's limit is the permits in service, or None for none."""
    for from_ms, end_ms, in_use, stated_limit, next_grant in stretches:
        at = bisect_right(phases, from_ms, key=attrgetter("from_ms"))
        while from_ms < end_ms:
            _, size, paused = phases[at - 1]
            to_ms = min(end_ms, phases[at].from_ms) if at < len(phases) else end_ms
            limit = None if paused else (size.in_service or None) if size.limit else stated_limit
            yield from_ms, to_ms, in_use, limit, next_grant
            from_ms, at = to_ms, at + 1


class _FullTime:
    """Adds up the time in which one key was full."""

    def __init__(self) -> None:
        self._full_ms = self._left_out_ms = 0

    def add(self, stretches: Iterable[Stretch], *, count_waits: bool) -> None:
        """Add the time without a free permit. With `count_waits`, also add the time in which a call waited."""
        for from_ms, to_ms, in_use, limit, next_grant in stretches:
            if limit is None:
                self._left_out_ms += to_ms - from_ms
            elif in_use >= limit:
                self._full_ms += to_ms - from_ms
            elif count_waits:
                arrived_ms = next_grant.granted_ms - (next_grant.waited_ms or 0)
                if arrived_ms <= from_ms:
                    self._full_ms += to_ms - from_ms
                elif arrived_ms < to_ms:
                    self._full_ms += to_ms - arrived_ms

    def share_of(self, window: Window) -> float | None:
        """Return `Figures.full_share`."""
        known_ms = window.length_ms - self._left_out_ms
        return self._full_ms / known_ms if known_ms > 0 else None


class Occupancy:
    """Follows the number of permits in use on one key. It takes the grants in the order of their fencing tokens."""

    def __init__(
        self, window: Window, timeline: Timeline | None = None, controls: KeyControls = UNCONTROLLED
    ) -> None:
        self._window, self._timeline, self._controls = window, timeline, controls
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
        parts = stretches if self._controls is UNCONTROLLED else _controlled(stretches, self._controls.phases)
        self._full_time.add(parts, count_waits=self._has_weights)
        if self._timeline:
            self._timeline.add_use(stretches)


def _first_heavy(grants: Sequence[Use]) -> int | None:
    """Return the position of the first grant that has more than one permit."""
    for grant in grants:
        if grant.weight > 1:
            return grants.index(grant)
    return None


class Estimate(NamedTuple):
    """What the recorded calls would have met with another limit."""

    limit: int
    grants: int
    wait: Spread
    full_share: float | None
    in_service: int
    """`limit` without the slots that are disabled now."""


class CannotReplayError(Exception):
    """The recorded grants do not fit the replay. The text says why."""

    def __init__(self, why: str, lowest_limit: int | None = None) -> None:
        super().__init__(why)
        self.lowest_limit = lowest_limit
        """The lowest limit that would fit, if any does."""


class Replay:
    """Serves the recorded calls of one key again with another limit.

    The order of the fencing tokens is the order of the queue, so no call starts before the one granted ahead of it.
    The recorded pauses apply again. The disabled slots are today's, because a new limit would meet those.
    """

    def __init__(self, window: Window, limit: int, controls: KeyControls = UNCONTROLLED) -> None:
        self._window, self._limit, self._pauses = window, limit, controls.pauses
        self._disabled = controls.pool.now.disabled if controls.pool.now else ()
        self._permits = self._free = in_service(limit, self._disabled)
        self._ends: list[tuple[int, int]] = []
        self._start_ms = self._grants = self._heaviest = 0
        self._waits = Distribution()
        self._occupancy = Occupancy(window, None, KeyControls(self._pauses) if self._pauses else UNCONTROLLED)

    def add(self, uses: Iterable[Use]) -> None:
        """Replay more grants. One with an unknown wait arrives when it was granted. Raises `CannotReplayError`."""
        waits, served = [], []
        from_ms, limit, pauses = self._window.from_ms, self._permits, self._pauses or None
        ends, start_ms, free = self._ends, self._start_ms, self._free
        for use in uses:
            if use.shared:
                raise CannotReplayError("it has readers, who take no permits")
            granted_ms, weight = use.granted_ms, use.weight
            if weight > limit:
                self._heaviest = max(self._heaviest, weight)
                continue
            in_period = granted_ms >= from_ms
            # The queue before the period is unknown, so an earlier grant keeps its time.
            arrived_ms = granted_ms - ((use.waited_ms or 0) if in_period else 0)
            if arrived_ms > start_ms:  # `max` would add a call for each grant
                start_ms = arrived_ms
            while free < weight:
                end_ms, permits = heappop(ends)
                free += permits
                if end_ms > start_ms:
                    start_ms = end_ms
            paused_ms = 0
            if pauses is not None:
                start_ms = pauses.next_grant_ms(start_ms)
                paused_ms = pauses.within(arrived_ms, start_ms)
            end_ms, waited_ms = start_ms + use.last_ms - granted_ms, start_ms - arrived_ms
            heappush(ends, (end_ms, weight))
            free -= weight
            served.append(Use(0, "", None, start_ms, end_ms, True, waited_ms, limit, False, weight))
            if in_period:
                waits.append(waited_ms - paused_ms)
        self._start_ms, self._free = start_ms, free
        self._occupancy.add(served)
        self._grants += len(waits)
        self._waits.add(waits)

    def estimate(self) -> Estimate:
        """Finish, and return the result. Raises `CannotReplayError` if a grant had a weight above the limit."""
        if weight := self._heaviest:
            why = f"one of its grants had a weight of {weight:,}, which a limit of {self._limit:,} can never serve"
            lowest = weight
            for slot in sorted(self._disabled):
                lowest += slot < lowest
            raise CannotReplayError(why if lowest == weight else f"{why} without its disabled slots", lowest)
        full_share = self._occupancy.full_share()
        return Estimate(self._limit, self._grants, self._waits.spread(), full_share, self._permits)


def figures_of(
    name: str,
    chunks: Iterable[Chunk],
    window: Window,
    *,
    whole_key: bool,
    timeline: Timeline | None = None,
    replay: Replay | None = None,
    controls: ControlHistory = NO_CONTROLS,
    by_token: bool = False,
) -> Figures:
    """Return a group's statistics, and fill `timeline` and `replay`.

    `whole_key` means that the group has every grant of one key. Nothing else shows when the key was full.
    `name` is a key, or with `by_token` a token name.
    """
    from_ms, to_ms = window
    own = UNCONTROLLED if by_token else controls.of(name)
    is_controlled = own is not UNCONTROLLED
    has_pauses = controls.has_pauses if by_token else is_controlled and bool(own.pauses)
    waits, holds, occupancy = Distribution(), Distribution(), Occupancy(window, timeline, own)
    grants = known_waits = permit_ms = 0
    failed = [0, 0, 0]
    controls_known = not (is_controlled and _overlaps(own.gaps, from_ms, to_ms))
    for chunk in chunks:
        uses = [use for use in chunk.uses if use.last_ms >= from_ms and use.granted_ms <= to_ms]
        begun = [use for use in uses if use.granted_ms >= from_ms]
        known = [use for use in begun if use.waited_ms is not None]
        given_up = []
        for time_ms, calls, why in chunk.gave_up:
            if from_ms <= time_ms <= to_ms:
                failed[why] += calls
                if why == GAVE_UP:
                    given_up.append((time_ms, calls))
        grants, known_waits = grants + len(begun), known_waits + len(known)
        if uses and max(from_ms, uses[0].granted_ms) < controls.since_ms:
            controls_known = False
        if has_pauses:
            controls_known = controls_known and not any(_waited_in_gap(use, controls) for use in known)
            known = [_without_pauses(use, controls) for use in known]
        waits.add([use.waited_ms or 0 for use in known])
        holds.add([use.last_ms - use.granted_ms for use in begun if use.ended])
        held = uses
        if own.pool.retired:
            held = [use for use in _without_retired(uses, own.pool.retired) if use.last_ms >= from_ms]
        permit_ms += _permit_ms(held, window)
        if has_pauses and not by_token:
            permit_ms -= sum(
                use.weight * own.pauses.within(max(use.granted_ms, from_ms), min(use.last_ms, to_ms))
                for use in held
            )
        if whole_key or timeline:
            occupancy.add(held)
        if timeline:
            timeline.add_calls(known, given_up)
        if replay:
            replay.add(uses)
    full_share = occupancy.full_share()
    paused_ms, limit, permits = 0, occupancy.limit, occupancy.limit
    if is_controlled:
        paused_ms = own.pauses.within(from_ms, to_ms)
        if (size := own.pool.size_at(to_ms)).limit:
            limit, permits = size
    open_ms = window.length_ms - paused_ms
    return Figures(
        name,
        grants,
        failed[GAVE_UP],
        grants - known_waits,
        waits.spread(),
        holds.spread(),
        permit_ms / open_ms if open_ms else None,
        limit,
        full_share if whole_key else None,
        failed[REFUSED],
        failed[PAUSED],
        None if by_token else paused_ms,
        permits,
        controls_known,
    )


def _overlaps(periods: Iterable[Period], from_ms: int, to_ms: int) -> bool:
    return any(start_ms < to_ms and from_ms < end_ms for start_ms, end_ms in periods)


def _waited_in_gap(use: Use, controls: ControlHistory) -> bool:
    gaps = controls.of(use.key).gaps if use.waited_ms else ()
    return bool(gaps) and _overlaps(gaps, use.granted_ms - (use.waited_ms or 0), use.granted_ms)


def _without_pauses(use: Use, controls: ControlHistory) -> Use:
    """Take the paused time out of a grant's wait."""
    if not use.waited_ms:
        return use
    paused_ms = controls.of(use.key).pauses.within(use.granted_ms - use.waited_ms, use.granted_ms)
    return msgspec.structs.replace(use, waited_ms=use.waited_ms - paused_ms) if paused_ms else use


def _without_retired(uses: Iterable[Use], retired: Mapping[int, Sequence[int]]) -> list[Use]:
    """End each permit whose slot was disabled at that time, because it then keeps no caller from a slot in service."""
    parts = []
    for use in uses:
        times_ms = retired.get(use.token, ())[: use.weight]
        if use.weight > len(times_ms):
            parts.append(msgspec.structs.replace(use, weight=use.weight - len(times_ms)) if times_ms else use)
        parts += (
            msgspec.structs.replace(use, last_ms=max(use.granted_ms, min(use.last_ms, time_ms)), weight=1)
            for time_ms in times_ms
        )
    return parts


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
