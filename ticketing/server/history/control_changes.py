"""Find the changes of the controls among the stored events."""

from ticketing.protocol.reports.models import StreamEvent, parse
from ticketing.protocol.reports.past_controls import ControlChange
from ticketing.server.node.management.history import TIME_LIMIT_MS
lazy from ticketing.server.history.connection import Connection

EVENT = "controls changed"
EXAMINED_MAX = 5_000
"""A page examines about this many events of each table. It never splits a millisecond."""
_TABLES = ("events", "copied_events")


def page(db: Connection, after_ms: int) -> tuple[list[ControlChange], int | None]:
    """Return some changes after a time, and the time up to which they are complete, or None if no event follows."""
    nth = "SELECT time_ms FROM {} WHERE time_ms > :after_ms ORDER BY time_ms LIMIT 1 OFFSET :skip"
    bounds = [db.value(nth.format(table), after_ms=after_ms, skip=EXAMINED_MAX - 1) for table in _TABLES]
    until_ms = min((each for each in bounds if isinstance(each, int)), default=None)
    values = {"after_ms": after_ms, "until_ms": until_ms or TIME_LIMIT_MS, "name": EVENT}
    wanted = "time_ms > :after_ms AND time_ms <= :until_ms AND instr(event, :name) AND json_valid(event)"
    rows = [row for table in _TABLES for row in db.rows(["json(event)"], f"{table} WHERE {wanted}", values)]
    events = [parse(StreamEvent, event) for (event,) in rows]
    return [_change_of(event) for event in events if event.event == EVENT], until_ms


def _change_of(event: StreamEvent) -> ControlChange:
    identity = {"time_ms": int(event.time_ms), "number": event.number, "code": event.action.code}
    return parse(ControlChange, event.facts | identity)
