"""The SQLite file of one node's history. Every method blocks, and raises `sqlite3.Error` on failure."""

from __future__ import annotations

import json
import re
import sqlite3
import time
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from ticketing.node.admin.history import TIME_LIMIT_MS, Search, StoredEvents
from ticketing.node.admin.recorder import HELD, OUTCOMES, RELEASED, Batch, GrantRow, key_crc
from ticketing.reports.models import PAGE_MAX, Coverage, HistoryGap
from ticketing.server.history import sql

SEARCH_S = 10.0
KEY_PERIOD_TOKENS = 100_000
"""If a period has more grants than this, reading all of one key's grants usually costs less than reading the period."""
KEY_LASTING_GRANTS = 5_000
"""The same if this many older grants lasted into the period, as in a large table of long holds."""
INSERT_VALUES = 999
"""The most that every SQLite binds in one statement. Each statement takes the interpreter lock from the event loop."""
DELETE_ROWS = 500
"""The size of a slice: the oldest rows of one outcome, which are deleted together."""
DELETES_MAX = 20
"""One trim deletes at most this many slices more than were written, so that the next write need not wait long."""
RARE_WEIGHT = 8
"""In a full file, expiries, revocations and releases by others get this many times as old as plain releases."""
GAP_JOIN_MS = 10_000
"""Periods of sampling that are this close become one gap."""
GAPS_MAX = 100
PAGE_TOKENS = 20_000
"""A page of an export examines this many fencing tokens at most, so that a write never waits long for it."""
BYTES_PER_EVENT = 2_048
"""The file keeps one event for this many bytes of its size limit. Events then fill about an eighth of it at most."""
SORT_IN_MEMORY_BYTES = 512 << 20
"""The index of a larger file is sorted in a temporary file. A container may have no place for one."""


class HistoryDatabase:
    """One connection, for one thread."""

    def __init__(self, path: Path) -> None:
        self._db = sqlite3.connect(path, timeout=0)
        self._rows_since_trim = 0
        try:
            self._db.executescript(sql.SCHEMA)
        except sqlite3.Error:
            self._db.close()
            raise

    def close(self) -> None:
        """Close the file."""
        self._db.close()

    @property
    def size(self) -> int:
        """The file's size in bytes after the next commit, without the write-ahead log."""
        pages = self._value("PRAGMA page_count") - self._value("PRAGMA freelist_count")
        return int(pages * self._value("PRAGMA page_size"))

    def upgrade(self) -> None:
        """Rebuild the index of keys if version 1.2 made it. Both versions can read both forms."""
        if sql.BLOCK not in self._value("SELECT sql FROM sqlite_master WHERE name = 'by_key'"):
            self._db.executescript(f"""
                PRAGMA temp_store = {"MEMORY" if self.size <= SORT_IN_MEMORY_BYTES else "FILE"};
                BEGIN; DROP INDEX by_key; {sql.KEY_INDEX}; COMMIT;
                PRAGMA temp_store = MEMORY;
            """)
        # After a rollback, this statistic lets a search of version 1.2 skip from block to block.
        with self._db as db:
            db.execute("ANALYZE sqlite_master")  # Creates the table of statistics.
            db.execute("DELETE FROM sqlite_stat1")
            db.execute(
                "INSERT INTO sqlite_stat1 VALUES ('grants', 'by_key', ?)",
                (f"1000000 {1 << sql.BLOCK_BITS} 2",),
            )

    # --- writing

    def write(self, batch: Batch) -> None:
        """Add a batch, and a gap if it does not begin where the previous one ended. An idle batch writes nothing."""
        with self._db as db:
            progress = db.execute("SELECT position, reached_ms FROM progress").fetchone()
            if progress is None:
                progress = batch.before, batch.from_ms
                db.execute("INSERT INTO progress VALUES (?, ?, ?)", (*progress, batch.from_ms))
            position, reached_ms = progress
            if position != batch.before:
                self._add_gap(min(reached_ms, batch.from_ms), max(reached_ms, batch.from_ms), "not_recorded")
                reached_ms = batch.from_ms
            if batch.dropped_from_ms is not None:
                self._add_gap(batch.dropped_from_ms, batch.to_ms, "sampled")
            self._add_grants(batch.release_rows(), sql.RELEASE_VALUES)
            other_rows = ((*row, key_crc(row.key.encode())) for row in batch.other_rows())
            self._add_grants(other_rows, sql.GRANT_VALUES)
            # The bound corrects a time from a clock that has since stepped back.
            reached = batch.after, min(max(reached_ms, batch.reached_ms), batch.to_ms)
            if reached != progress:
                db.execute("UPDATE progress SET position = ?, reached_ms = ?", reached)

    def add_events(self, events: Sequence[dict[str, Any]]) -> None:
        """Store events of the node's `EventLog`."""
        with self._db as db:
            rows = [(event["time_ms"], _lenient_json(event)) for event in events]
            db.executemany("INSERT INTO events (time_ms, event) VALUES (?, ?)", rows)

    def _add_grants(self, remaining: Iterator[tuple[object, ...]], row_sql: str) -> None:
        while rows := list(islice(remaining, INSERT_VALUES // row_sql.count("?"))):
            values: list[object] = []
            for row in rows:
                values += row
            self._db.execute(sql.write_grants(row_sql, len(rows)), values)
            self._rows_since_trim += len(rows)

    def _add_gap(self, from_ms: int, to_ms: int, why: str) -> None:
        joined = self._db.execute(
            "UPDATE gaps SET from_ms = min(from_ms, ?), to_ms = ? WHERE why = ? AND to_ms BETWEEN ? AND ?",
            (from_ms, to_ms, why, from_ms - (GAP_JOIN_MS if why == "sampled" else 0), to_ms),
        )
        if not joined.rowcount:
            self._db.execute("INSERT INTO gaps VALUES (?, ?, ?)", (from_ms, to_ms, why))

    # --- deleting

    def trim(self, now_ms: int, max_age_ms: int, max_bytes: int) -> None:
        """Delete some of the rows that are too old, or that make the file too large."""
        with self._db as db:
            db.execute("DELETE FROM events WHERE time_ms < ?", (now_ms - max_age_ms,))
            db.execute(
                "DELETE FROM events WHERE id <= (SELECT max(id) FROM events) - ?",
                (max_bytes // BYTES_PER_EVENT,),
            )
            # One transaction, because each commit moves pages to shrink the file.
            self._trim_grants(now_ms, max_age_ms, max_bytes)

    def _trim_grants(self, now_ms: int, max_age_ms: int, max_bytes: int) -> None:
        slices, self._rows_since_trim = DELETES_MAX + self._rows_since_trim // DELETE_ROWS, 0
        for _ in range(slices):
            oldest = {
                each: self._value("SELECT min(last_ms) FROM grants WHERE outcome = ?", each)
                for each in OUTCOMES
            }
            ages = {outcome: now_ms - last_ms for outcome, last_ms in oldest.items() if last_ms is not None}
            if ages and max(ages.values()) > max_age_ms:
                self._delete(max(ages, key=ages.__getitem__), now_ms - max_age_ms)
            elif ages and self.size > max_bytes:
                self._evict(now_ms, list(ages))
            else:
                return

    def _evict(self, now_ms: int, outcomes: list[int]) -> None:
        """Delete the oldest slice of one outcome, and what is as old among the others."""
        weights = {outcome: 1 if outcome in (HELD, RELEASED) else RARE_WEIGHT for outcome in outcomes}
        age_ms = max((now_ms - self._slice_end_ms(outcome)) // weight for outcome, weight in weights.items())
        for outcome, weight in weights.items():
            self._delete(outcome, now_ms - age_ms * weight)

    def _slice_end_ms(self, outcome: int) -> int:
        query = (
            "SELECT max(last_ms) FROM (SELECT last_ms FROM grants WHERE outcome = ? ORDER BY last_ms LIMIT ?)"
        )
        return int(self._value(query, outcome, DELETE_ROWS))

    def _delete(self, outcome: int, until_ms: int) -> None:
        until_ms = min(until_ms, self._slice_end_ms(outcome))
        db = self._db
        if db.execute("DELETE FROM grants WHERE outcome = ? AND last_ms <= ?", (outcome, until_ms)).rowcount:
            db.execute("UPDATE progress SET since_ms = max(since_ms, ?)", (until_ms + 1,))
            db.execute("DELETE FROM gaps WHERE to_ms <= ?", (until_ms,))

    # --- reading

    def search(self, search: Search) -> list[GrantRow]:
        """Return the rows of a search's events. This fails after `SEARCH_S`."""
        deadline_s, values = time.monotonic() + SEARCH_S, self._parameters(search)
        self._db.set_progress_handler(lambda: time.monotonic() > deadline_s, 1_000_000)
        try:
            split = values["split"] = self._split(search)
            rows: list[list[Any]] = []
            for sources in sql.search_sources(search, split):
                full = len(rows) + search.limit
                for source in sources:
                    if len(rows) < full:
                        rows += self._all(GrantRow._fields, source, values | {"limit": full - len(rows)})
            return [GrantRow(*row) for row in rows]
        finally:
            self._db.set_progress_handler(None, 0)

    def _split(self, search: Search) -> int:
        """Return about the last fencing token before a search's period, or 0 to read all grants in their order."""
        split: int = self._db.execute(sql.SPLIT, search._asdict()).fetchone()[0] or 0
        if not (split and search.key):
            return split
        if self._value("SELECT max(token) FROM grants") - split > KEY_PERIOD_TOKENS:
            return 0
        values = self._parameters(search) | {"split": split, "limit": KEY_LASTING_GRANTS}
        lasting = self._db.execute(sql.COUNT_BELOW_SPLIT, values).fetchone()[0]
        return split if lasting < KEY_LASTING_GRANTS else 0

    def grants(self, search: Search, after: int) -> dict[str, Any]:
        """Return the fields of the `GrantPage` that follows a fencing token. A page never splits a key set."""
        newest = self._value("SELECT max(token) FROM grants") or 0
        first = self._value("SELECT min(token) FROM grants WHERE token > ?", after) or after + 1
        values = self._parameters(search) | {"first": first, "last": first + PAGE_TOKENS}
        source = sql.export_source(search)
        if last_row := self._all(["token"], f"{source} LIMIT 1 OFFSET {PAGE_MAX - 1}", values):
            values["last"] = last_row[0][0]  # The page is full at this fencing token.
        return {
            "grants": msgspec.Raw(self._json(sql.GRANT_JSON, source, values)),
            "next": str(values["last"]) if values["last"] < newest else None,
            "newest_token": str(newest),
        }

    def events(self, before: int) -> StoredEvents:
        """Return the newest page of the events that precede a position."""
        source = f"events WHERE id < :before ORDER BY id DESC LIMIT {PAGE_MAX}"
        by_id = dict(self._all(["id", "json(event)"], source, {"before": before}))
        events = [by_id[each] for each in sorted(by_id)]
        return StoredEvents(events, str(min(by_id)) if len(events) == PAGE_MAX else None)

    def coverage(self, search: Search, now_ms: int, fault: str | None) -> Coverage:
        """Return what is missing in a search's period. With a `fault`, that includes the time since the last write."""
        source = (
            f"gaps WHERE to_ms >= :since_ms AND from_ms <= :until_ms ORDER BY to_ms DESC LIMIT {GAPS_MAX}"
        )
        rows = self._all(HistoryGap.__struct_fields__, source, search._asdict())
        gaps = [HistoryGap(*row) for row in sorted(rows)]
        since_ms, reached_ms = self._recorded_period()
        if len(gaps) == GAPS_MAX:  # The oldest stands for all that do not fit.
            gaps[0] = msgspec.structs.replace(gaps[0], from_ms=since_ms)
        if fault and now_ms >= search.since_ms and reached_ms <= search.until_ms:
            gaps.append(HistoryGap(reached_ms, now_ms, "not_recorded"))
        return Coverage(since_ms or None, tuple(gaps), fault=fault)

    def _recorded_period(self) -> tuple[int, int]:
        return self._db.execute("SELECT since_ms, reached_ms FROM progress").fetchone() or (0, 0)

    def _parameters(self, search: Search) -> dict[str, Any]:
        literal_note = re.sub(r"[*?[]", r"[\g<0>]", search.note)
        return search._asdict() | {
            "crc": key_crc(search.key),
            "note_pattern": f"*[^0-9A-Za-z]{literal_note}[^0-9A-Za-z]*",
            "unbroken_ms": self._unbroken_since_ms(search.since_ms),
        }

    def _unbroken_since_ms(self, moment_ms: int) -> int:
        """Return the time from which every end is recorded until a moment. It is later if the moment is in a gap."""
        since_ms, reached_ms = self._recorded_period()
        if moment_ms > reached_ms:
            return TIME_LIMIT_MS
        return max(since_ms, self._value("SELECT max(to_ms) FROM gaps WHERE from_ms < ?", moment_ms) or 0)

    def _all(self, columns: Sequence[str], source: str, values: dict[str, Any]) -> list[list[Any]]:
        rows = self._json(f"json_array({', '.join(columns)})", source, values)
        return msgspec.json.decode(rows, type=list[list[Any]])

    def _json(self, item: str, source: str, values: dict[str, Any]) -> bytes:
        # One JSON text, because each fetched row would wait for the interpreter lock behind a busy event loop.
        query = f"SELECT CAST(json_group_array({item}) AS BLOB) FROM (SELECT * FROM {source})"  # noqa: S608
        return bytes(self._db.execute(query, values).fetchone()[0])

    def _value(self, query: str, *values: object) -> Any:
        return self._db.execute(query, values).fetchone()[0]


def _lenient_json(event: dict[str, Any]) -> str:
    """The write of an event is repeated until it succeeds, so no value in it may make it fail."""
    return json.dumps(event, ensure_ascii=False, default=str).encode(errors="replace").decode()
