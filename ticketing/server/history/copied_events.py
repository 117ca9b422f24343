"""Store and read the events that came from other nodes, so that they outlive the node that reported them."""

from collections.abc import Sequence
from typing import Annotated, NamedTuple

import msgspec

from ticketing.protocol.reports.models import PAGE_MAX
from ticketing.server.node.management.history import StoredEvents
lazy from ticketing.server.history.connection import Connection

Whole = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
"""A number that SQLite can store."""
SENT_MAX = 256
"""One offer has this many rows of each table at most."""

# AUTOINCREMENT never reuses an id, which a peer's cursor would skip.
SCHEMA = """
CREATE TABLE IF NOT EXISTS copied_events (
    id INTEGER PRIMARY KEY AUTOINCREMENT, time_ms INTEGER, node TEXT, number INTEGER, event TEXT,
    UNIQUE (time_ms, node, number)
);
"""
_ADD = """INSERT OR IGNORE INTO copied_events
    SELECT NULL, json_extract(value, '$[0]'), json_extract(value, '$[1]'), json_extract(value, '$[2]'),
    json_extract(value, '$[3]') FROM json_each(:rows) WHERE json_valid(json_extract(value, '$[3]'))"""
_NTH_NEWEST = (
    "SELECT time_ms FROM copied_events WHERE time_ms < :before ORDER BY time_ms DESC LIMIT 1 OFFSET :skip"
)
_NO_LIMIT = (1 << 63) - 1


class EventCursor(NamedTuple):
    """The last row that was read from each of a source's two tables of events."""

    own: Whole = 0
    copied: Whole = 0


class CopiedEvent(NamedTuple):
    """An event, and the name of the node that reported it. The first three fields identify it."""

    time_ms: Whole
    node: str
    number: Whole
    json: str


def add(db: Connection, events: Sequence[CopiedEvent]) -> None:
    """Add the events that are new, within a transaction."""
    db.execute(_ADD, {"rows": msgspec.json.encode(events).decode()})


def trim(db: Connection, oldest_ms: int, count_max: int) -> int:
    """Delete the events that are too old or too many, within a transaction. Return the time after the last, or 0."""
    too_old_ms = db.value(_NTH_NEWEST, before=oldest_ms, skip=0)
    too_many_ms = db.value(_NTH_NEWEST, before=_NO_LIMIT, skip=count_max)
    kept_ms = max((each + 1 for each in (too_old_ms, too_many_ms) if each is not None), default=0)
    db.execute("DELETE FROM copied_events WHERE time_ms < ?", (kept_ms,))
    return kept_ms


def following(db: Connection, own_name: str, after: EventCursor) -> tuple[list[CopiedEvent], EventCursor]:
    """Return some of the node's own and its copied events for a peer, and the cursor after them."""
    events: list[CopiedEvent] = []
    last_ids = []
    tables = (("events", ":name", "json_extract(event, '$.number')"), ("copied_events", "node", "number"))
    for (table, node, number), last_id in zip(tables, after, strict=True):
        if last_id > (db.value(f"SELECT max(id) FROM {table}") or 0):  # noqa: S608
            last_id = 0  # The file is new, or the table was emptied.
        source = f"{table} WHERE id > :last_id AND json_valid(event) ORDER BY id LIMIT {SENT_MAX}"
        columns = ["id", _whole("time_ms"), node, _whole(number), "event"]
        rows = db.rows(columns, source, {"last_id": last_id, "name": own_name})
        events += (CopiedEvent(*row[1:]) for row in rows)
        last_ids.append(max((row[0] for row in rows), default=last_id))
    return events, EventCursor(*last_ids)


def _whole(column: str) -> str:
    """One damaged row must not make every offer malformed."""
    return f"max(0, CAST(ifnull({column}, 0) AS INTEGER))"


def page(db: Connection, before_ms: int) -> StoredEvents:
    """Return the newest page of the events before a time. Each has its `node`. A page never splits a millisecond."""
    from_ms = db.value(_NTH_NEWEST, before=before_ms, skip=PAGE_MAX - 1)
    source = "copied_events WHERE time_ms >= :from_ms AND time_ms < :before_ms"
    values = {"from_ms": from_ms or 0, "before_ms": before_ms}
    rows = db.rows(["time_ms", "number", "node", "json(event)"], source, values)
    events = [event | {"node": node} for _, _, node, event in sorted(rows, key=lambda row: row[:3])]
    return StoredEvents(events, None if from_ms is None else str(from_ms))
