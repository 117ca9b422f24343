"""Read-only admin requests about the past: the history of grants, and the hottest keys."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from heapq import nlargest
from itertools import islice
from typing import Any, NamedTuple

from ticketing.admin import models
from ticketing.locks.table.record import LockRecord
from ticketing.locks.token_names import split_label
from ticketing.node.admin.activity import Activity
from ticketing.node.admin.preconditions import require_leader, require_member
from ticketing.node.admin.recorder import HELD, KIND_OF, Batch, GrantRow, rows_of
from ticketing.node.admin.scans import Scan, visit_grants
from ticketing.node.admin.status import as_json
from ticketing.node.leader.transitions import Leadership
from ticketing.node.shell import Shell
from ticketing.node.state.local import LocalProcess
from ticketing.units import MS, SECOND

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


class Stored(NamedTuple):
    """What the disk has for a search. `rows` may have more than it selects."""

    rows: list[GrantRow]
    since_ms: int | None
    gaps: tuple[models.HistoryGap, ...]
    fault: str | None = None


@dataclass(eq=False)
class HistoryQueries:
    """The node's part of `/v1/history` and `/v1/hot`. The shell stores the history."""

    _local: LocalProcess
    _shell: Shell
    _leadership: Leadership
    _activity: Activity

    @property
    def held(self) -> int:
        """The number of grants that are held now."""
        return 0 if self._local.member is None else self._local.member.state.table.held.count

    def record(self) -> None:
        """Enable recording. Call this before the node starts, and then `take` about once a second."""
        self._activity.recorder.enabled = True

    def take(self) -> list[Batch]:
        """Return what has happened since the previous call. Nothing has until the node joins a domain."""
        activity, member = self._activity, self._local.member
        if member is not None:
            table = member.state.table
            activity.collect(table, self._shell.elapsed_ns(), leading=self._leadership.leader is not None)
            activity.recorder.finish(table, current=member.raft.leader is not None)
        return activity.recorder.take()

    def running(self, search: Search) -> Scan[list[GrantRow]]:
        """Find the newest grants that are held now. The disk may have only a sample of them."""
        member, now_ms = self._local.member, self._shell.wall_ns() // MS
        if member is None or member.raft.leader is None or "granted" not in search.kinds:
            return []
        key, prefix, holder, _, _, until_ms, limit = search
        index = member.state.table.held
        found: deque[tuple[LockRecord, bytes]] = deque(maxlen=limit)

        def passing(records: Iterable[LockRecord]) -> Iterator[tuple[LockRecord, bytes]]:
            return (
                (held, each)
                for held in records
                if held.granted_wall_ms <= until_ms
                and (not holder or (holder in held.label and models.is_named(held.name, holder)))
                for each in ((key,) if key else held.keys)
                if each.startswith(prefix)
            )

        if key in index.semaphores:
            found += islice(passing(reversed(index.semaphores[key].permits.values())), limit)
        elif key:
            found += passing([index[key]] if key in index else [])
        elif prefix or holder or until_ms < now_ms:
            yield from visit_grants(self._local, lambda records: found.extend(passing(records)))
        else:
            found += islice(passing(_newest_first(index.tokens)), limit)
        return [row for held, each in found for row in rows_of(held, now_ms, only=each)]

    def events(self, search: Search, running: list[GrantRow], stored: Stored) -> dict[str, Any]:
        """Return the response to a search."""
        items: dict[tuple[int, ...], GrantRow] = {}
        # Fencing tokens give the order, because wall clocks can step back. An end precedes the next grant.
        for row in (*running, *stored.rows):
            if row.last_ms < search.since_ms or row.granted_ms > search.until_ms:
                continue
            if "granted" in search.kinds:
                items[row.token, 1, row.part] = row._replace(
                    outcome=HELD, last_ms=row.granted_ms, who="", why=""
                )
            if (
                row.outcome != HELD
                and KIND_OF[row.outcome] in search.kinds
                and row.last_ms <= search.until_ms
            ):
                items[row.token + row.grants_later, 0, row.last_ms, row.token, row.part] = row
        events = tuple(_render_all(items[order] for order in nlargest(search.limit, items)))
        stale = self._leadership.serving is None
        return as_json(models.History(events, stored.since_ms, stored.gaps, stale, stored.fault))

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


def _newest_first(end: LockRecord) -> Iterator[LockRecord]:
    held = end.older
    while held is not end:
        yield held
        held = held.older


def _render_all(newest: Iterable[GrantRow]) -> Iterator[models.HistoryEvent]:
    """Date no event after a later one of its key. Leaders' clocks differ, and that must not look like an overlap."""
    later_ms: dict[str, int] = {}
    for row in newest:
        time_ms = later_ms[row.key] = min(row.last_ms, later_ms.get(row.key, row.last_ms))
        who, _, who_token_name = split_label(row.who)
        yield models.HistoryEvent(
            time_ms=time_ms,
            what=KIND_OF[row.outcome],
            key=row.key,
            token=str(row.token),
            name=row.name,
            note=row.note or None,
            token_name=row.token_name or None,
            held_ms=None if row.outcome == HELD else max(0, time_ms - row.granted_ms),
            lease_s=row.lease,
            slot=None if row.shared else row.slot,
            shared=bool(row.shared),
            set_size=row.set_size,
            who=who or None,
            who_token_name=who_token_name or None,
            why=row.why or None,
        )
