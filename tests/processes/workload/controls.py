"""Check the clients' grants against an operator's changes of pools and pauses.

A grant happens between a call's start and its return. It must obey each control that was in force for all that time.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from tests.sim.history import Hold
from tests.sim.world import Violation
from ticketing.common.units import NEVER_NS
from ticketing.protocol.reports.controls import Action, Change


class Confirmed(NamedTuple):
    """A change that the operator has repeated until it succeeded. Times are CLOCK_MONOTONIC nanoseconds."""

    change: Change
    sent_ns: int
    """Before the first attempt."""
    confirmed_ns: int
    """NEVER_NS if the run ended first."""


class Granted(NamedTuple):
    hold: Hold
    keys: tuple[str, ...]
    slots: tuple[int, ...]


def check_controls(changes: Sequence[Confirmed], grants: Iterable[Granted]) -> None:
    """Raise `Violation` for a grant that a control forbids. `changes` are in order, and do not overlap."""
    by_start = sorted(grants, key=lambda grant: grant.hold.request.sent_ns)
    starts = [grant.hold.request.sent_ns for grant in by_start]
    for change, from_ns, to_ns in _periods(changes):
        for grant in by_start[bisect_right(starts, from_ns) : bisect_right(starts, to_ns)]:
            if grant.hold.from_ns < to_ns and (rule := _broken_rule(change, grant)):
                raise Violation(rule, f"{grant.hold!r} with the slots {grant.slots} despite {change}")


def _periods(changes: Sequence[Confirmed]) -> Iterator[tuple[Change, int, int]]:
    """Yield each change with the time from its confirmation until the next change of the same control was sent."""
    next_ns: dict[object, int] = {}
    for change, sent_ns, confirmed_ns in reversed(changes):
        control = change.action in (Action.PAUSE, Action.RESUME), change.key, change.prefix, change.slot
        yield change, confirmed_ns, next_ns.get(control, NEVER_NS)
        next_ns[control] = sent_ns


def _broken_rule(change: Change, grant: Granted) -> str:
    if not any(key.startswith(change.key) if change.prefix else key == change.key for key in grant.keys):
        return ""
    if change.action is Action.PAUSE:
        return "a paused key is not granted"
    if change.action is Action.DISABLE and change.slot in grant.slots:
        return "a disabled slot is not granted"
    if change.action is Action.SET and max(grant.slots) >= change.limit:
        return "a pool keeps its limit"
    return ""
