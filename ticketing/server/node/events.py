"""A bounded log of recent events, shared by all readers of the admin API's event stream.

The log never waits for a reader. A slow reader loses events and is told how many.
"""

from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Any, NamedTuple

from ticketing.common.units import MS

KINDS = ("leader", "gate", "member", "overload", "session", "lock", "audit")
EVENTS_MAX = 2_048


def is_lasting(event: dict[str, Any]) -> bool:
    """Return whether the history stores an event. The others describe the load, and can occur every second."""
    return event["kind"] in ("leader", "gate", "member", "audit") or event.get("what") == "revoked"


class Read(NamedTuple):
    """A reader's unseen events."""

    events: list[dict[str, Any]]
    lost: int | None
    """The number of events dropped before these, or None if the reader's position is from another process."""


class EventLog:
    """Recent events as JSON values, numbered from 1 in each process."""

    __slots__ = ("_events", "_listeners", "_wall_ns", "newest")

    def __init__(self, wall_ns: Callable[[], int]) -> None:
        self._wall_ns = wall_ns
        self._events: deque[dict[str, Any]] = deque(maxlen=EVENTS_MAX)
        self._listeners: dict[Callable[[], None], None] = {}
        self.newest = 0
        """The number of the last event; 0 before the first."""

    def add(self, kind: str, **fields: object) -> None:
        """Append an event and notify the listeners."""
        assert kind in KINDS, kind
        self.newest += 1
        time_ms = self._wall_ns() // MS
        self._events.append({"number": self.newest, "time_ms": time_ms, "kind": kind, **fields})
        for notify in list(self._listeners):
            notify()

    def add_audit(self, event: str, fields: dict[str, object]) -> None:
        """Append an audit line. Its action stays out of `facts`, because commands print every fact."""
        facts = dict(fields)
        self.add("audit", event=event, facts=facts, action=facts.pop("action", None))

    def read(self, after: int, limit: int) -> Read:
        """Return up to `limit` events after the given number, oldest first."""
        if after > self.newest:
            return Read([], None)
        oldest = self.newest - len(self._events) + 1
        first = max(after + 1, oldest)
        start = first - oldest
        return Read(list(islice(self._events, start, start + limit)), first - after - 1)

    def listen(self, notify: Callable[[], None]) -> None:
        """Call `notify` on every event. It runs inside the node's logic, so it must only set a flag."""
        self._listeners[notify] = None

    def unlisten(self, notify: Callable[[], None]) -> None:
        """Remove a listener."""
        self._listeners.pop(notify, None)
