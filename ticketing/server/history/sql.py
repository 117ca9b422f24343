"""The history's schema, and the SQL that selects a search's grants.

A source is the text that follows FROM. Its parameters are those of `HistoryDatabase._parameters`.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator

from ticketing.node.admin.history import Search
from ticketing.node.admin.recorder import HELD, KIND_OF, OUTCOMES, RELEASED, GrantRow

# The index of keys begins with a block of fencing tokens, so new rows share a few of its pages. Without the block,
# each row would rewrite a page of its own. A search looks up its key in each block.
BLOCK_BITS = 14
BLOCK = f"token >> {BLOCK_BITS}"
KEY_INDEX = f"CREATE INDEX IF NOT EXISTS by_key ON grants ({BLOCK}, key_crc)"
_ALL_BLOCKS = f"""WITH RECURSIVE blocks (block) AS (
    SELECT max(token) >> {BLOCK_BITS} FROM grants
    UNION ALL SELECT (SELECT max(token) >> {BLOCK_BITS} FROM grants WHERE token < block << {BLOCK_BITS})
    FROM blocks WHERE block > :split >> {BLOCK_BITS}
) SELECT block FROM blocks"""  # noqa: S608

# A search reads the grants from a fencing token, the *split*, in their order, and finds the few older ones that lasted
# into its period by their ends. Any split gives the same rows. The cheapest is the last grant before the period.
_LAST_BEFORE = " UNION ALL ".join(
    f"""SELECT * FROM (SELECT token FROM grants INDEXED BY by_end
    WHERE outcome = {outcome} AND last_ms < :since_ms ORDER BY last_ms DESC LIMIT 100)"""  # noqa: S608
    for outcome in OUTCOMES
)
SPLIT = f"SELECT max(token) FROM ({_LAST_BEFORE})"  # noqa: S608
_BELOW_SPLIT = " UNION ALL ".join(
    f"""SELECT token FROM grants INDEXED BY by_end WHERE outcome = {outcome} AND token < :split
    AND last_ms >= {"min(:since_ms, :unbroken_ms)" if outcome == HELD else ":since_ms"}"""  # noqa: S608
    for outcome in OUTCOMES
)
COUNT_BELOW_SPLIT = f"SELECT count(*) FROM ({_BELOW_SPLIT} LIMIT :limit)"  # noqa: S608

# Exclusive mode needs no shared memory, whose mapping would kill the process if the disk failed.
# Without `fullfsync`, a power cut during a checkpoint can corrupt the database on macOS. Other systems ignore it.
SCHEMA = f"""
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA fullfsync = ON;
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
{KEY_INDEX};
CREATE INDEX IF NOT EXISTS by_end ON grants (outcome, last_ms);
CREATE INDEX IF NOT EXISTS permits_by_end ON grants (key_crc, last_ms) WHERE slot IS NOT NULL;
CREATE TABLE IF NOT EXISTS gaps (from_ms INTEGER, to_ms INTEGER, why TEXT);
CREATE INDEX IF NOT EXISTS gaps_by_end ON gaps (to_ms);
CREATE TABLE IF NOT EXISTS progress (position TEXT, reached_ms INTEGER, since_ms INTEGER);
CREATE TABLE IF NOT EXISTS events (id INTEGER PRIMARY KEY, time_ms INTEGER, event TEXT);
CREATE INDEX IF NOT EXISTS events_by_time ON events (time_ms);
"""
GRANT_VALUES = f"({', '.join('?' * (len(GrantRow._fields) + 1))})"
"""The placeholders for a `GrantRow` and its `key_crc`."""
RELEASE_VALUES = f"(?, 0, ?, ?, ?, ?, ?, NULL, 0, NULL, ?, ?, {RELEASED}, ?, '', '', ?)"
"""The same for a `ReleaseRow`."""
_NEW_COLUMNS = ", ".join(f"{name} = excluded.{name}" for name in (*GrantRow._fields[2:], "key_crc"))
_UPSERT_SINCE = (3, 24)
_END_KINDS = " ".join(f"WHEN {outcome} THEN '{KIND_OF[outcome]}'" for outcome in OUTCOMES if outcome != HELD)
GRANT_JSON = f"""json_object(
    'token', CAST(token AS TEXT), 'key', key, 'name', name, 'token_name', nullif(token_name, ''),
    'note', nullif(note, ''), 'granted_ms', granted_ms, 'ended_ms', CASE WHEN outcome != {HELD} THEN last_ms END,
    'outcome', CASE outcome {_END_KINDS} END, 'lease_s', lease, 'slot', CASE WHEN NOT shared THEN slot END,
    'shared', json(CASE WHEN shared THEN 'true' ELSE 'false' END), 'set_size', set_size,
    'who', nullif(substr(who, 1, instr(who || char(10), char(10)) - 1), ''),
    'who_token_name', nullif(substr(who, instr(who || char(10), char(10)) + 1), ''), 'why', nullif(why, '')
)"""
"""A `models.Grant`. SQLite builds it, because it does so without the interpreter lock. `who` is a `holder_label`."""


def write_grants(row: str, count: int) -> str:
    """Return the statement that adds or replaces `count` rows. If it fails, the transaction must roll back."""
    rows = ", ".join([row] * count)
    if sqlite3.sqlite_version_info < _UPSERT_SINCE:
        return f"REPLACE INTO grants VALUES {rows}"  # noqa: S608
    # REPLACE copies each page that it changes, so that it can undo itself alone. OR FAIL needs no such copies.
    return f"INSERT OR FAIL INTO grants VALUES {rows} ON CONFLICT (token, part) DO UPDATE SET {_NEW_COLUMNS}"  # noqa: S608


def _where(search: Search) -> str:
    """Join the conditions of the filters that the search sets."""
    filters = {
        # A grant without a recorded end counts as held until the next gap.
        f"last_ms >= CASE outcome WHEN {HELD} THEN min(:since_ms, :unbroken_ms) ELSE :since_ms END": search.since_ms,
        "token = :token": search.token,
        "instr(note, :note) AND ' ' || note || ' ' GLOB :note_pattern": search.note,
        "key_crc = :crc AND CAST(key AS BLOB) = :key": search.key,
        "substr(CAST(key AS BLOB), 1, length(:prefix)) = :prefix": search.prefix,
        "instr(name, :holder) AND instr(' ' || name || ' ', ' ' || :holder || ' ')": search.holder,
    }
    return "WHERE " + (" AND ".join(condition for condition, used in filters.items() if used) or "1")


def _end_outcomes(search: Search) -> list[str]:
    return [str(outcome) for outcome in OUTCOMES if outcome != HELD and KIND_OF[outcome] in search.kinds]


def export_source(search: Search) -> str:
    """Return the source of the grants whose fencing tokens run from `:first` to `:last`."""
    source = f"grants {_where(search)} AND granted_ms <= :until_ms AND token BETWEEN :first AND :last"
    if "granted" not in search.kinds:
        # The plus keeps SQLite from the index of outcomes, which it would read whole for each page.
        source += f" AND +outcome IN ({', '.join(_end_outcomes(search))}) AND last_ms <= :until_ms"
    return f"{source} ORDER BY token, part"


def search_sources(search: Search, split: int) -> Iterator[list[str]]:
    """Yield lists of sources that together have the newest events. Each follows an index, so none sorts the table.

    The sources of one list continue each other, and share the limit.
    """
    where = _where(search)
    if search.token:
        yield [f"grants {where}"]
        return
    if "granted" in search.kinds:
        yield _by_token(search, f"{where} AND granted_ms <= :until_ms", split)
    where += " AND last_ms BETWEEN :since_ms AND :until_ms"
    outcomes, by_end = _end_outcomes(search), "ORDER BY last_ms DESC, token DESC LIMIT :limit"
    if not search.key:
        yield from ([f"grants INDEXED BY by_end {where} AND outcome = {each} {by_end}"] for each in outcomes)
    elif outcomes:
        where += f" AND +outcome IN ({', '.join(outcomes)})"
        # Exclusive grants of a key end in the order of their fencing tokens, but permits and readers do not.
        yield _by_token(search, where, split)
        yield [f"grants INDEXED BY permits_by_end {where} AND slot IS NOT NULL {by_end}"]


def _by_token(search: Search, where: str, split: int) -> list[str]:
    """Return the sources of the grants with the highest fencing tokens."""
    order = "token DESC LIMIT :limit"
    newer = f"grants NOT INDEXED {where} AND token >= :split ORDER BY {order}"
    if search.key:
        blocks = f"{BLOCK} IN ({_ALL_BLOCKS})"
        newer = f"grants INDEXED BY by_key {where} AND token >= :split AND {blocks} ORDER BY {BLOCK} DESC, {order}"
    older = f"grants NOT INDEXED {where} AND token IN ({_BELOW_SPLIT}) ORDER BY {order}"
    return [newer, older] if split else [newer]
