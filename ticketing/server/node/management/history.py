"""Read-only admin requests about the past: the history of grants, and the hottest keys."""

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from heapq import nlargest
from itertools import islice
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec

from ticketing.common.units import MS, SECOND
from ticketing.protocol.reports import models, timeline
from ticketing.protocol.reports.controls import LowCaller
from ticketing.protocol.reports.past_controls import ControlState, PauseState, PoolState
from ticketing.server.locks.controls import Controls
from ticketing.server.locks.table.index import HeldKeys
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.locks.token_names import split_label
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.activity import Activity
from ticketing.server.node.management.preconditions import require_leader, require_member
from ticketing.server.node.management.recorder import (
    HELD,
    KIND_OF,
    Batch,
    GrantRow,
    newest_grants,
    rows_of,
    running_entry,
)
from ticketing.server.node.management.scans import SLICE, Landmarks, Scan, grant_slices
from ticketing.server.node.management.status import as_json
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess

TIME_LIMIT_MS = 1 << 53


class Search(NamedTuple):
    """Selects the newest `limit` events of a period. A grant counts if it was held at any time in the period."""

    key: bytes = b""
    prefix: bytes = b""
    holder: str = ""
    kinds: Collection[str] = models.HISTORY_KINDS
    since_ms: int = 0
    until_ms: int = TIME_LIMIT_MS
    limit: int = 100
    note: str = ""
    token: int = 0
    token_name: str = ""

    @property
    def by_label(self) -> bool:
        """Whether a filter needs the client's name, the note or the token name."""
        return bool(self.holder or self.note or self.token_name)

    def has_label(self, name: str, note: str, token_name: str) -> bool:
        """Return whether the parts of a label pass their filters."""
        return (
            self.token_name in ("", token_name)
            and models.is_named(name, self.holder)
            and models.mentions(note, self.note)
        )

    def running_among(self, records: Iterable[LockRecord]) -> Iterator[tuple[LockRecord, bytes]]:
        """Yield each selected key of these running grants. With `key`, they must all be grants of that key."""
        holder, note, token_name = self.holder, self.note, self.token_name
        return (
            (held, key)
            for held in records
            if held.granted_wall_ms <= self.until_ms
            and self.token in (0, held.token)
            and (not holder or (holder in held.label and models.is_named(held.name, holder)))
            and (not note or (note in held.label and models.mentions(held.note, note)))
            and (not token_name or (token_name in held.label and token_name == held.token_name))
            for key in ((self.key,) if self.key else held.keys)
            if key.startswith(self.prefix)
        )


class Stored(NamedTuple):
    """What the disk has for a search. `rows` may have more than it selects."""

    rows: list[GrantRow]
    coverage: models.Coverage


class HeldPage(NamedTuple):
    """The selected grants that are held now, for one page of an export."""

    rows: Sequence[GrantRow] = ()
    last_token: int | None = None
    """The rows are complete up to this fencing token. None if no running grant follows."""
    newest_token: int = 0
    """The highest fencing token of any running grant."""


NONE_HELD = HeldPage()


class StoredEvents(NamedTuple):
    """A page of the node's lasting events, oldest first."""

    events: list[dict[str, Any]]
    next: str | None = None
    """Where the next older page begins."""


@dataclass(eq=False)
class HistoryQueries:
    """The node's part of `/v1/history` and `/v1/hot`. The shell stores the history."""

    _local: LocalProcess
    _shell: Shell
    _leadership: Leadership
    _activity: Activity
    _landmarks: Landmarks = field(default_factory=Landmarks)
    _controls: Controls | None = None
    _controls_since_ms: int = 0

    @property
    def held(self) -> int:
        """The number of grants that are held now."""
        return 0 if self._local.member is None else self._local.member.state.table.held.count

    @property
    def stale(self) -> bool:
        """Whether this node may lack the newest events, because it is not the serving leader."""
        return self._leadership.serving is None

    def record(self) -> None:
        """Enable recording. Call this before the node starts, and then `take` about once a second."""
        self._activity.recorder.enabled = True

    def take(self) -> list[Batch]:
        """Return what has happened since the previous call. Nothing has until the node joins a domain."""
        activity, member = self._activity, self._local.member
        self._watch_controls()
        if member is not None:
            table = member.state.table
            activity.collect(table, self._shell.elapsed_ns(), leading=self._leadership.leader is not None)
            activity.recorder.finish(table, current=member.raft.leader is not None, serving=not self.stale)
        return activity.recorder.take()

    def running(self, search: Search) -> Scan[list[GrantRow]]:
        """Find the newest grants that are held now. The disk lacks those that began in a gap."""
        member, now_ms = self._local.member, self._shell.wall_ns() // MS
        if member is None or not self._lists_running(search, now_ms):
            return []
        table, key, limit = member.state.table, search.key, search.limit
        found: deque[tuple[LockRecord, bytes]] = deque(maxlen=limit)
        if key:
            found += islice(search.running_among(reversed(_holders_of(table.held, key))), limit)
        elif search.prefix or search.by_label or search.token or search.until_ms < now_ms:
            with closing(grant_slices(self._local)) as slices:
                for records in slices:
                    found += search.running_among(records)
                    yield
        else:
            found += islice(search.running_among(newest_grants(table)), limit)
        return [row for held, each in found for row in rows_of(running_entry(held, now_ms), each)]

    def held_after(self, search: Search, after: int) -> Scan[HeldPage]:
        """Find the running grants that follow a fencing token. The disk lacks those from before its period."""
        member, now_ms = self._local.member, self._shell.wall_ns() // MS
        if member is None or not self._lists_running(search, now_ms):
            return NONE_HELD
        table = member.state.table
        newest = next((held.token for held in newest_grants(table)), 0)
        # A page examines one slice, however little it selects.
        if search.key:
            records = _above(_holders_of(table.held, search.key), after)[:SLICE]
        else:
            records = yield from self._slice_after(table.held, after)
        rows: list[GrantRow] = []
        for held, key in search.running_among(records):
            if len(rows) >= models.PAGE_MAX and held.token != rows[-1].token:
                return HeldPage(rows, rows[-1].token, newest)
            rows += rows_of(running_entry(held, now_ms), key)
        return HeldPage(rows, records[-1].token if len(records) == SLICE else None, newest)

    def _slice_after(self, index: HeldKeys, after: int) -> Scan[list[LockRecord]]:
        """Return the `SLICE` oldest grants above a fencing token, or fewer if no more are held."""
        found: list[LockRecord] = []
        with closing(grant_slices(self._local, self._landmarks.start_for(index, after))) as slices:
            for records in slices:
                found += _above(records, after)
                if len(found) >= SLICE or len(records) < SLICE:
                    break
                if not found:
                    self._landmarks.add(records[-1])
                    yield
        return found[:SLICE]

    def _lists_running(self, search: Search, now_ms: int) -> bool:
        member = self._local.member
        current = member is not None and member.raft.leader is not None and self._activity.recorder.enabled
        return current and "granted" in search.kinds and search.since_ms <= now_ms

    def events(self, search: Search, running: list[GrantRow], stored: Stored) -> dict[str, Any]:
        """Return the response to a search."""
        rows = {(row.token, row.part): row for row in (*running, *stored.rows)}
        events = timeline.newest_first(
            each
            for row in rows.values()
            for each in _occurrences(row, search.until_ms)
            if each.event.what in search.kinds and each.event.time_ms <= search.until_ms
        )
        return as_json({"events": events[: search.limit]}) | as_json(stored.coverage) | {"stale": self.stale}

    def _watch_controls(self) -> None:
        """Note when the controls changed. If the event of a change is lost, this bounds the time that is unknown."""
        controls = self._local.controls.controls
        if controls is not self._controls and controls != self._controls:
            self._controls_since_ms = self._shell.wall_ns() // MS
        self._controls = controls

    def controls(self, key: bytes) -> ControlState:
        """Return the controls that this node has now. With a key, leave out the other pools."""
        self._watch_controls()
        document, leader = self._local.controls, self._leadership.leader
        controls, callers = document.controls, []
        pools = {name: pool for name, pool in controls.pools.items() if key in (b"", name.encode())}
        if key and pools and leader is not None:
            callers = leader.lock_manager.stated_limits(key, self._shell.elapsed_ns())
        stated = tuple(LowCaller(each.name, each.token_name or None, each.limit) for each in callers)
        return ControlState(
            self._shell.wall_ns() // MS,
            self._controls_since_ms,
            tuple(map(str, document.version)) if document.is_written else (),
            tuple(
                PoolState(name, pool.limit, tuple(sorted(pool.disabled)), pool.changed_ms, stated)
                for name, pool in pools.items()
            ),
            tuple(
                PauseState(name, prefix, pause.since_ms)
                for prefix, pauses in ((False, controls.keys), (True, controls.prefixes))
                for name, pause in pauses.items()
            ),
        )

    def hot(
        self, order: str, prefix: bytes, limit: int, matches: Callable[[bytes], object] | None
    ) -> dict[str, Any]:
        """Return the keys with the highest totals in one of `HOT_ORDERS`. This needs the leader."""
        manager, now_ns = require_leader(self._local, self._leadership).lock_manager, self._shell.elapsed_ns()
        activity = self._activity
        activity.collect(require_member(self._local).state.table, now_ns, leading=True)
        grants, wait_ns, timeouts, refusals = (
            each.totals()
            for each in (activity.grants, activity.wait_ns, activity.timeouts, activity.refusals)
        )
        first = {"grants": grants, "wait": wait_ns, "timeouts": timeouts, "refusals": refusals}[order]
        keys = (
            key
            for key in grants | wait_ns | timeouts | refusals
            if key.startswith(prefix) and (matches is None or matches(key))
        )
        hottest = nlargest(limit, keys, key=lambda key: (first[key], grants[key], wait_ns[key]))
        rows = tuple(
            models.HotKey(
                key.decode(),
                grants[key],
                wait_ns[key] // MS,
                timeouts[key],
                manager.waiting_for(key),
                refusals[key],
            )
            for key in hottest
        )
        return as_json(models.HotKeys(rows, round((now_ns - activity.window_since_ns) / SECOND, 1)))


def _holders_of(index: HeldKeys, key: bytes) -> list[LockRecord]:
    """Return the running grants of a key or a semaphore, oldest first."""
    if semaphore := index.semaphores.get(key):
        return list(semaphore.permits.values())
    return [index[key]] if key in index else []


def _above(records: list[LockRecord], token: int) -> list[LockRecord]:
    return records[bisect_right(records, token, key=attrgetter("token")) :]


def _occurrences(row: GrantRow, until_ms: int) -> Iterator[timeline.Occurrence]:
    """Yield a grant's start, and its end if that is known. The start also names an end after `until_ms`."""
    ends_later = row.outcome != HELD and row.last_ms > until_ms
    start = models.HistoryEvent(
        time_ms=row.granted_ms,
        what="granted",
        key=row.key,
        token=str(row.token),
        name=row.name,
        note=row.note or None,
        token_name=row.token_name or None,
        lease_s=row.lease,
        slot=None if row.shared else row.slot,
        shared=bool(row.shared),
        set_size=row.set_size,
        ended_ms=row.last_ms if ends_later else None,
        outcome=KIND_OF[row.outcome] if ends_later else None,
        waited_ms=row.waited_ms,
        limit=row.limit,
        weight=row.weight,
        slot_ranges=row.slot_ranges,
    )
    yield timeline.Occurrence(start, newest_token=row.token)
    if row.outcome != HELD:
        who, _, who_token_name = split_label(row.who)
        end = msgspec.structs.replace(
            start,
            time_ms=row.last_ms,
            what=KIND_OF[row.outcome],
            held_ms=row.last_ms - row.granted_ms,
            who=who or None,
            who_token_name=who_token_name or None,
            why=row.why or None,
        )
        yield timeline.Occurrence(end, newest_token=row.token + row.grants_later - 1)
