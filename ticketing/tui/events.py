"""The dashboard's two logs: the cluster's event feed, and the history of one key."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import NamedTuple

from ticketing.admin.events import Entry
from ticketing.admin.history import event_details, event_holder
from ticketing.admin.models import HistoryEvent, Lock, StreamEvent, parse
from ticketing.tui.model import KeyView, holder_name
from ticketing.tui.text import Tone

EVENTS_MAX = 200
EVENT_CHARS_MAX = 200


class Event(NamedTuple):
    """One log line."""

    wall_ms: float
    text: str
    tone: Tone = Tone.PLAIN


class EventLog:
    """The most recent cluster events, oldest first."""

    def __init__(self) -> None:
        self.events: deque[Event] = deque(maxlen=EVENTS_MAX)

    def add(self, entries: Iterable[Entry]) -> None:
        """Log entries of the feed. A node that was unreachable can deliver old ones."""
        new = (Event(entry["time_ms"], entry["message"][:EVENT_CHARS_MAX], _tone(entry)) for entry in entries)
        self.events = deque(sorted((*self.events, *new), key=lambda event: event.wall_ms), maxlen=EVENTS_MAX)


def _tone(entry: Entry) -> Tone:
    event = parse(StreamEvent, entry)
    leaderless = event.kind == "leader" and not event.leader.place
    if (
        leaderless
        or event.what in ("lost", "unreachable")
        or event.gate == "closed"
        or (event.redundancy or 0) < 0
    ):
        return Tone.BAD
    if event.what in ("returned", "reachable"):
        return Tone.GOOD
    if (
        event.kind in ("lock", "overload", "gap")
        or event.what in ("step", "change", "removed")
        or event.recovered
    ):
        return Tone.WARN
    return Tone.NAME if event.kind == "audit" else Tone.PLAIN


def history_line(event: HistoryEvent) -> Event:
    """Describe the start or the end of a grant."""
    text = ", ".join((f"{event.what}: {event_holder(event)}", *event_details(event), f"token {event.token}"))
    return Event(
        event.time_ms,
        text[:EVENT_CHARS_MAX],
        Tone.WARN if event.what in ("expired", "revoked") else Tone.PLAIN,
    )


class KeyHistory:
    """The recent holders of one key. With nodes that keep no history, it has only the changes between refreshes."""

    def __init__(self) -> None:
        self.events: deque[Event] = deque(maxlen=EVENTS_MAX)
        self._last: dict[int | None, Lock] | None = None

    def add(self, view: KeyView, wall_ms: int) -> None:
        """Log the difference from the previous refresh."""
        if view.error:
            return
        if view.history is not None:
            self.events = deque(map(history_line, reversed(view.history)), maxlen=EVENTS_MAX)
            return
        grants = {lock.slot: lock for lock in view.detail.grants}
        if not grants and self._last != {}:
            self.events.append(Event(wall_ms, "free"))
        for slot, lock in grants.items():
            before = (self._last or {}).get(slot, Lock())
            subject = "" if slot is None else f"{'reader' if lock.shared else 'slot'} {slot} "
            if lock.token != before.token:
                self.events.append(
                    Event(wall_ms, f"{subject}held by {holder_name(lock)}, token {lock.token}")
                )
            elif lock.renewal != before.renewal:
                self.events.append(Event(wall_ms, f"{subject}extended, token {lock.token}"))
        self._last = grants
