"""Rebuild when each key was paused, and how many of its permits were in service. This module does no I/O.

Each change names the state before it, and a node adds the present state. Consecutive states must agree. Where they do
not, a change was lost, and the time between them is a *gap*.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import accumulate
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from ticketing.protocol.fields import marker_of
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import to_int
from ticketing.protocol.reports.past_controls import ControlChange, ControlState, PoolState

type Period = tuple[int, int]
"""A start and an end in Unix milliseconds."""

_PAUSE_CODES = (Code.PAUSE_BEGAN, Code.PAUSE_LIFTED, Code.PAUSE_ENDED)


class Pauses:
    """The periods in which a key was paused."""

    def __init__(self, periods: Iterable[Period] = ()) -> None:
        """The periods may overlap."""
        self.starts: list[int] = []
        self.ends: list[int] = []
        for start_ms, end_ms in sorted(periods):
            if self.ends and start_ms <= self.ends[-1]:
                self.ends[-1] = max(self.ends[-1], end_ms)
            elif start_ms < end_ms:
                self.starts.append(start_ms)
                self.ends.append(end_ms)
        self._totals_ms = [
            0,
            *accumulate(end - start for start, end in zip(self.starts, self.ends, strict=True)),
        ]

    def __bool__(self) -> bool:
        return bool(self.starts)

    def within(self, from_ms: int, to_ms: int) -> int:
        """Return the paused milliseconds between two times."""
        return self._before(to_ms) - self._before(from_ms)

    def _before(self, time_ms: int) -> int:
        begun = bisect_right(self.starts, time_ms)
        return self._totals_ms[begun] - max(0, self.ends[begun - 1] - time_ms) if begun else 0

    def next_grant_ms(self, time_ms: int) -> int:
        """Return the first time from this one on at which a grant was possible."""
        begun = bisect_left(self.starts, time_ms)  # A grant can precede a pause within its millisecond.
        return max(time_ms, self.ends[begun - 1]) if begun else time_ms


class Size(NamedTuple):
    """A pool's limit, and how many of its slots are not disabled. Both are 0 while the name is no pool."""

    limit: int = 0
    in_service: int = 0


NO_POOL = Size()


class Phase(NamedTuple):
    """One key's controls from a time until the next phase."""

    from_ms: int
    size: Size
    paused: bool


@dataclass
class PoolHistory:
    """What happened to one pool."""

    sizes: list[tuple[int, Size]] = field(default_factory=lambda: [(0, NO_POOL)])
    """Each with the time from which it applied, oldest first."""
    retired: dict[int, list[int]] = field(default_factory=dict)
    """When a grant's slots were disabled while it held them, by fencing token."""
    now: PoolState | None = None

    def size_at(self, time_ms: int) -> Size:
        """Return the size at a time, after the changes of that millisecond."""
        return self.sizes[max(0, bisect_right(self.sizes, time_ms, key=lambda each: each[0]) - 1)][1]


class KeyControls:
    """The past controls of one key."""

    def __init__(
        self, pauses: Pauses | None = None, pool: PoolHistory | None = None, gaps: Sequence[Period] = ()
    ) -> None:
        self.pauses, self.pool = pauses or Pauses(), pool or PoolHistory()
        self.gaps = gaps
        """The periods in which the controls are unknown."""
        times = {*self.pauses.starts, *self.pauses.ends, *(time_ms for time_ms, _ in self.pool.sizes)}
        self.phases = [
            Phase(time_ms, self.pool.size_at(time_ms), bool(self.pauses.within(time_ms, time_ms + 1)))
            for time_ms in sorted(times)
        ]
        """The first begins at 0."""


UNCONTROLLED = KeyControls()


class _Subject(NamedTuple):
    """What a pause is set on."""

    key: str
    prefix: bool


class ControlHistory:
    """The past controls of all keys, up to the end of the statistics' period."""

    def __init__(
        self,
        changes: Iterable[ControlChange] = (),
        state: ControlState | None = None,
        since_ms: int = 0,
        to_ms: int = 0,
    ) -> None:
        """`changes` may repeat each other. Those before `since_ms` may have been deleted."""
        state = state or ControlState()
        distinct = sorted(set(changes), key=attrgetter("time_ms", "number"))
        self.since_ms = since_ms if distinct or state.version else 0
        """The controls are unknown before this time. It is 0 in a cluster that has never had any."""
        self._pools: dict[str, PoolHistory] = {}
        self._pool_gaps: defaultdict[str, list[Period]] = defaultdict(list)
        self._pauses: dict[_Subject, list[Period]] = {}
        self._pause_gaps: defaultdict[_Subject, list[Period]] = defaultdict(list)
        self._add_pools([each for each in distinct if each.code not in _PAUSE_CODES], state)
        self._add_pauses([each for each in distinct if each.code in _PAUSE_CODES], state, to_ms)
        self._prefix_lengths = sorted({len(each.key) for each in self._pauses if each.prefix})
        # The pause of a job's key also covers the marker of `once`.
        self._job_of = {marker_of(each.key): each.key for each in self._pauses if not each.prefix}
        self._known: dict[tuple[object, ...], KeyControls] = {}

    @property
    def has_pauses(self) -> bool:
        """Whether any key was ever paused."""
        return bool(self._pauses)

    def of(self, key: str) -> KeyControls:
        """Return the controls of a key."""
        if not (self._pauses or self._pools):
            return UNCONTROLLED
        candidates = [(key, False), (self._job_of.get(key, ""), False)]
        candidates += [(key[:length], True) for length in self._prefix_lengths]
        subjects = [_Subject(*each) for each in candidates if each in self._pauses]
        pool = self._pools.get(key)
        if not (subjects or pool):
            return UNCONTROLLED
        identity = (pool and key, *subjects)  # The keys below a prefix share one result.
        if identity not in self._known:
            pauses = Pauses(period for each in subjects for period in self._pauses[each])
            gaps = [
                *self._pool_gaps.get(key, ()),
                *(gap for each in subjects for gap in self._pause_gaps[each]),
            ]
            self._known[identity] = KeyControls(pauses, pool, gaps)
        return self._known[identity]

    def _add_pools(self, changes: Sequence[ControlChange], state: ControlState) -> None:
        by_name: defaultdict[str, list[ControlChange]] = defaultdict(list)
        for change in changes:
            by_name[change.key].append(change)
        present = {pool.name: pool for pool in state.pools}
        for name in by_name.keys() | present.keys():
            now = present.get(name)
            size = Size(now.limit, in_service(now.limit, now.disabled)) if now else NO_POOL
            unchanged = ControlChange(
                limit=size.limit,
                in_service=size.in_service,
                previous_limit=size.limit,
                previous_in_service=size.in_service,
                previous_since_ms=now.since_ms if now else 0,
            )
            self._pools[name] = pool = PoolHistory(now=now)
            self._follow_pool(pool, _with_present(by_name[name], unchanged, state), name)

    def _follow_pool(self, pool: PoolHistory, changes: Sequence[ControlChange], name: str) -> None:
        first = changes[0]
        pool.sizes = [(0, Size(first.previous_limit, first.previous_in_service))]
        if first.previous_limit and first.previous_since_ms >= self.since_ms:  # That change should be stored.
            self._pool_gaps[name].append((0, first.previous_since_ms))
        for change in changes:
            last_ms, size = pool.sizes[-1]
            if size != (change.previous_limit, change.previous_in_service):
                self._pool_gaps[name].append((last_ms, change.time_ms))
            pool.sizes.append((change.time_ms, Size(change.limit, change.in_service)))
            if (token := to_int(change.held_by_token)) and change.in_service < change.previous_in_service:
                pool.retired.setdefault(token, []).append(change.time_ms)

    def _add_pauses(self, changes: Sequence[ControlChange], state: ControlState, to_ms: int) -> None:
        by_subject: defaultdict[_Subject, list[ControlChange]] = defaultdict(list)
        for change in changes:
            by_subject[_Subject(change.key, change.prefix)].append(change)
        present = {_Subject(pause.key, pause.prefix): pause.since_ms for pause in state.pauses}
        for subject in by_subject.keys() | present.keys():
            code = Code.PAUSE_BEGAN if subject in present else Code.PAUSE_LIFTED
            unchanged = ControlChange(code=code, previous_since_ms=present.get(subject, 0))
            periods = self._follow_pause(_with_present(by_subject[subject], unchanged, state), subject, to_ms)
            self._pauses[subject] = [(start_ms, min(end_ms, to_ms)) for start_ms, end_ms in periods]

    def _follow_pause(self, changes: Sequence[ControlChange], subject: _Subject, to_ms: int) -> list[Period]:
        """Each change names the start of the pause that it meets, so only a lost end is a gap."""
        periods: list[Period] = []
        paused_ms = 0  # When the latest change left the subject paused, or 0.
        start_ms = 0
        for change in changes:
            if paused_ms and not 0 < change.previous_since_ms <= paused_ms:
                periods.append((start_ms, paused_ms))
                self._pause_gaps[subject].append((paused_ms, change.previous_since_ms or change.time_ms))
            start_ms = change.previous_since_ms or change.time_ms
            paused_ms = change.time_ms if change.code == Code.PAUSE_BEGAN else 0
            if not paused_ms:
                periods.append((start_ms, change.time_ms))
        return [*periods, (start_ms, to_ms)] if paused_ms else periods


NO_CONTROLS = ControlHistory()


def _with_present(
    changes: Sequence[ControlChange], unchanged: ControlChange, state: ControlState
) -> list[ControlChange]:
    """Insert the present state as a change that changes nothing, as early as it is known to have applied."""
    earlier = [each for each in changes if each.time_ms <= state.time_ms]
    time_ms = max(state.since_ms, earlier[-1].time_ms if earlier else 0)
    return [*earlier, replace(unchanged, time_ms=time_ms), *changes[len(earlier) :]]


def in_service(limit: int, disabled: Iterable[int]) -> int:
    """Return how many slots below a limit are not disabled."""
    return limit - sum(slot < limit for slot in disabled)
