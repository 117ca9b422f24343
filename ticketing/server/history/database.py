"""The SQLite file of one node's history. Every method blocks, and raises `sqlite3.Error` on failure."""

from __future__ import annotations

import sqlite3
import time
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import msgspec

from ticketing.admin.models import HistoryGap
from ticketing.node.admin.history import Search, Stored
from ticketing.node.admin.recorder import HELD, KIND_OF, OUTCOMES, RELEASED, Batch, GrantRow

SEARCH_S = 10.0
INSERT_ROWS = 50
"""Rows per statement. Each statement takes the interpreter lock from the event loop, and binds under 999 values."""
DELETE_ROWS = 500
DELETES_MAX = 20
"""One trim deletes at most this many slices, so that its transaction stays small."""
RARE_WEIGHT = 8
"""In a full file, expiries, revocations and releases by others get this many times as old as plain releases."""
GAP_JOIN_MS = 10_000
GAPS_MAX = 100

# Exclusive mode needs no shared memory, whose mapping would kill the process if the disk failed.
_SCHEMA = """
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA auto_vacuum = FULL;
PRAGMA journal_mode = WAL;
PRAGMA journal_size_limit = 4194304;
PRAGMA synchronous = NORMAL;
PRAGMA secure_delete = FAST;
PRAGMA temp_store = MEMORY;
CREATE TABLE IF NOT EXISTS grants (
    token INTEGER, part INTEGER, key TEXT, name TEXT, note TEXT, token_name TEXT, lease INTEGER, slot INTEGER,
    shared INTEGER, set_size INTEGER, granted_ms INTEGER, last_ms INTEGER, outcome INTEGER, grants_later INTEGER,
    who TEXT, why TEXT, key_crc INTEGER, PRIMARY KEY (token, part)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS by_key ON grants (key_crc);
CREATE INDEX IF NOT EXISTS by_end ON grants (outcome, last_ms);
CREATE INDEX IF NOT EXISTS permits_by_end ON grants (key_crc, last_ms) WHERE slot IS NOT NULL;
CREATE TABLE IF NOT EXISTS gaps (from_ms INTEGER, to_ms INTEGER, why TEXT);
CREATE INDEX IF NOT EXISTS gaps_by_end ON gaps (to_ms);
CREATE TABLE IF NOT EXISTS progress (position TEXT, reached_ms INTEGER, since_ms INTEGER);
"""
_VALUES = f"({', '.join('?' * (len(GrantRow._fields) + 1))})"


class HistoryDatabase:
    """One connection, for one thread."""

    def __init__(self, path: Path) -> None:
        self._db = sqlite3.connect(path, timeout=0)
        try:
            self._db.executescript(_SCHEMA)
        except sqlite3.Error:
            self._db.close()
            raise

    def close(self) -> None:
        """Close the file."""
        self._db.close()

    @property
    def size(self) -> int:
        """The file's size in bytes, without the write-ahead log."""
        return int(self._value("PRAGMA page_count") * self._value("PRAGMA page_size"))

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
            if batch.sampled_from_ms is not None:
                self._add_gap(batch.sampled_from_ms, batch.to_ms, "sampled")
            for start in range(0, len(batch.rows), INSERT_ROWS):
                rows = batch.rows[start : start + INSERT_ROWS]
                values = [value for row in rows for value in (*row, zlib.crc32(row.key.encode()))]
                db.execute(f"REPLACE INTO grants VALUES {', '.join([_VALUES] * len(rows))}", values)  # noqa: S608
            if not position == batch.before == batch.after:
                db.execute("UPDATE progress SET position = ?, reached_ms = ?", (batch.after, batch.to_ms))

    def _add_gap(self, from_ms: int, to_ms: int, why: str) -> None:
        joined = self._db.execute(
            "UPDATE gaps SET from_ms = min(from_ms, ?), to_ms = ? WHERE why = ? AND to_ms BETWEEN ? AND ?",
            (from_ms, to_ms, why, from_ms - (GAP_JOIN_MS if why == "sampled" else 0), to_ms),
        )
        if not joined.rowcount:
            self._db.execute("INSERT INTO gaps VALUES (?, ?, ?)", (from_ms, to_ms, why))

    def trim(self, now_ms: int, max_age_ms: int, max_bytes: int) -> None:
        """Delete some of the rows that are too old, or that make the file too large."""
        for _ in range(DELETES_MAX):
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
        return int(
            self._value(
                "SELECT max(last_ms) FROM (SELECT last_ms FROM grants WHERE outcome = ? ORDER BY last_ms LIMIT ?)",
                outcome,
                DELETE_ROWS,
            )
        )

    def _delete(self, outcome: int, until_ms: int) -> None:
        until_ms = min(until_ms, self._slice_end_ms(outcome))
        with self._db as db:
            if db.execute(
                "DELETE FROM grants WHERE outcome = ? AND last_ms <= ?", (outcome, until_ms)
            ).rowcount:
                db.execute("UPDATE progress SET since_ms = max(since_ms, ?)", (until_ms + 1,))
                db.execute("DELETE FROM gaps WHERE to_ms <= ?", (until_ms,))

    def search(self, search: Search, unwritten_until_ms: int = 0) -> Stored:
        """Return the rows of a search's events, and the gaps in its period. This fails after `SEARCH_S`.

        With `unwritten_until_ms`, the time from the last write until then is a gap too.
        """
        deadline_s = time.monotonic() + SEARCH_S
        values = search._asdict() | {"crc": zlib.crc32(search.key)}
        self._db.set_progress_handler(lambda: time.monotonic() > deadline_s, 1_000_000)
        try:
            rows = [
                GrantRow(*row)
                for source in _sources(search)
                for row in self._all(GrantRow._fields, source, values)
            ]
        finally:
            self._db.set_progress_handler(None, 0)
        source = "gaps WHERE to_ms >= :since_ms AND from_ms <= :until_ms"
        columns = HistoryGap.__struct_fields__
        gaps = self._all(columns, f"{source} ORDER BY to_ms DESC LIMIT {GAPS_MAX}", values)
        reached_ms, since_ms = self._db.execute("SELECT reached_ms, since_ms FROM progress").fetchone() or (
            0,
            None,
        )
        if len(gaps) == GAPS_MAX:
            min(gaps)[0] = since_ms  # The oldest stands for all that do not fit.
        if unwritten_until_ms and unwritten_until_ms >= search.since_ms and reached_ms <= search.until_ms:
            gaps.append([reached_ms, unwritten_until_ms, "not_recorded"])
        return Stored(rows, since_ms, tuple(HistoryGap(*gap) for gap in sorted(gaps)))

    def _all(self, columns: Sequence[str], source: str, values: dict[str, Any]) -> list[list[Any]]:
        # One JSON text, because each fetched row would wait for the interpreter lock behind a busy event loop.
        names = ", ".join(columns)
        query = f"SELECT CAST(json_group_array(json_array({names})) AS BLOB) FROM (SELECT * FROM {source})"  # noqa: S608
        return msgspec.json.decode(self._db.execute(query, values).fetchone()[0], type=list[list[Any]])

    def _value(self, query: str, *values: object) -> Any:
        return self._db.execute(query, values).fetchone()[0]


def _sources(search: Search) -> Iterator[str]:
    """Yield selections that together have the newest events. Each follows an index, so none sorts the table."""
    filters = {
        "last_ms >= :since_ms": True,
        "key_crc = :crc AND CAST(key AS BLOB) = :key": search.key,
        "substr(CAST(key AS BLOB), 1, length(:prefix)) = :prefix": search.prefix,
        "instr(name, :holder) AND instr(' ' || name || ' ', ' ' || :holder || ' ')": search.holder,
    }
    where = "WHERE " + " AND ".join(condition for condition, used in filters.items() if used)
    by_token, by_end = "ORDER BY token DESC LIMIT :limit", "ORDER BY last_ms DESC, token DESC LIMIT :limit"
    table = "grants INDEXED BY by_key" if search.key else "grants NOT INDEXED"
    if "granted" in search.kinds:
        yield f"{table} {where} AND granted_ms <= :until_ms {by_token}"
    where += " AND last_ms <= :until_ms"
    outcomes = [str(outcome) for outcome in OUTCOMES if outcome != HELD and KIND_OF[outcome] in search.kinds]
    if not search.key:
        yield from (f"grants INDEXED BY by_end {where} AND outcome = {each} {by_end}" for each in outcomes)
    elif outcomes:
        where += f" AND outcome IN ({', '.join(outcomes)})"
        # Exclusive grants of a key end in the order of their fencing tokens, but permits and readers do not.
        yield f"{table} {where} {by_token}"
        yield f"grants INDEXED BY permits_by_end {where} AND slot IS NOT NULL {by_end}"
