"""Order and date the events of the history. A node uses this for its own events, and a command for the merged ones.

Fencing tokens give the order. The times yield to it, because they come from the clocks of several leaders, and a
difference between those must not look like two holders.
"""

from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from ticketing.protocol.reports.models import HistoryEvent, to_int


class Occurrence(NamedTuple):
    """An event and its place among the grants."""

    event: HistoryEvent
    newest_token: int
    """The highest fencing token that had been granted by then."""


class _Order(NamedTuple):
    newest_token: int
    is_end: bool
    time_ms: float
    token: int
    key: str


def newest_first(occurrences: Iterable[Occurrence]) -> list[HistoryEvent]:
    """Return the events in order, and date none after a later event of its key."""
    events = []
    later_ms: dict[str, float] = {}
    for event, _ in sorted(occurrences, key=_order, reverse=True):
        excess_ms = event.time_ms - later_ms.get(event.key, event.time_ms)
        if excess_ms > 0:
            held_ms = event.held_ms and max(0, event.held_ms - excess_ms)
            event = msgspec.structs.replace(event, time_ms=event.time_ms - excess_ms, held_ms=held_ms)
        later_ms[event.key] = event.time_ms
        events.append(event)
    return events


def interleaved(occurrences: Iterable[Occurrence]) -> list[HistoryEvent]:
    """Like `newest_first`, for events whose `newest_token` is only a lower bound. Time then orders different keys."""
    return sorted(newest_first(occurrences), key=lambda event: event.time_ms, reverse=True)


def _order(occurrence: Occurrence) -> _Order:
    event = occurrence.event
    return _Order(
        newest_token=occurrence.newest_token,
        is_end=event.what != "granted",
        time_ms=event.time_ms,
        token=to_int(event.token) or 0,
        key=event.key,
    )
