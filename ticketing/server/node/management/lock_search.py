"""Choose the locks of a listing, with one of four searches:

| Search | Method | How it finds the rows |
| --- | --- | --- |
| By key, for one page | `_scanned_page` | Scans the table, and keeps the lowest keys |
| By key, page after page | `_later_page` | Reuses the keys that `LaterPages` has kept from an earlier scan |
| By age or by lease left | `by_time` | Reads the head of that order, and scans only if a filter leaves too few |
| By queue length | `by_queue` | Asks the leader's lock manager |

No search sorts or scans the table in one step, so locks can change during one.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

from ticketing.protocol.reports.models import is_named, mentions
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.locks.table.table import LockTable
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.later_pages import LaterPages
from ticketing.server.node.management.preconditions import require_leader, require_member, require_same_term
from ticketing.server.node.management.scans import SLICE, Scan, grant_slices
from ticketing.server.node.state.local import LocalProcess

HEAD_MAX = 2_000
"""An ordered query first examines this many locks. Only one with a filter goes on to scan the rest."""
HOLDERS_MAX = 64
"""A filter examines only this many holders of a semaphore."""

KeyFilter = Callable[[bytes], object] | None


class Row(NamedTuple):
    """A key and its grant. A free key with waiters has no grant."""

    key: bytes
    held: LockRecord | None


class Page(NamedTuple):
    """The result of a search."""

    rows: list[Row]
    more: bool
    """The search found further rows than fit."""
    last_key: bytes | None = None
    """The next page follows this key. Only the order by key has further pages."""
    head_only: bool = False
    """The search gave up after `HEAD_MAX` grants, although the page had room."""


@dataclass(frozen=True)
class Selection:
    """Which locks a listing shows."""

    prefix: bytes = b""
    matches: KeyFilter = None
    holder: str = ""
    """Whole words of the holder's name."""
    grouped: bool = False
    """Each key set, semaphore and shared lock has one row."""
    token_name: str = ""
    """The whole name of the holder's client token. A grant keeps it after the token's removal."""
    notes: bool = False
    """`holder` may also be words of the note, or the token name."""

    @property
    def by_grant(self) -> bool:
        """Whether a filter needs a key's grant."""
        return bool(self.holder or self.token_name)

    @property
    def filtered(self) -> bool:
        """Whether some locks are excluded."""
        return bool(self.prefix or self.matches or self.by_grant)

    def has(self, key: bytes, held: LockRecord | None) -> bool:
        """Return whether a key and its grant pass the filters."""
        if not key.startswith(self.prefix) or (self.by_grant and not self.has_grant(held)):
            return False
        return self.matches is None or bool(self.matches(key))

    def has_grant(self, held: LockRecord | None) -> bool:
        """Return whether a grant passes the filters on its holder."""
        # The substring tests are cheap, and rule out most grants.
        if held is None or self.holder not in held.label or self.token_name not in held.label:
            return False
        if self.token_name and self.token_name != held.token_name:
            return False
        if self.notes:
            return describes(self.holder, held.name, held.note, held.token_name)
        return is_named(held.name, self.holder)

    def first(self, rows: Iterable[Row], limit: int) -> list[Row]:
        """Return the first `limit` rows that pass."""
        found: list[Row] = []
        groups: set[bytes] = set()
        for key, held in rows:
            group = held.keys[0] if self.grouped and held is not None else key
            if group not in groups and self.has(key, held):
                found.append(Row(key, held))
                if len(found) == limit:
                    break
                if self.grouped:
                    groups.add(group)
        return found


@dataclass(eq=False)
class LockSearch:
    """The four searches. `by_key` chooses between the first two."""

    _local: LocalProcess
    _leadership: Leadership
    later_pages: LaterPages = field(default_factory=LaterPages)

    def by_key(self, wanted: Selection, after: bytes, limit: int) -> Scan[Page]:
        """Find the page that follows a key. The search starts over if a snapshot replaces the table."""
        # Most callers want only the first page, and a text filter cannot be recognized in the next request.
        search = self._later_page if after and not (wanted.matches or wanted.grouped) else self._scanned_page
        while True:
            table = require_member(self._local).state.table
            with closing(search(table, wanted, after, limit)) as scan:
                while require_member(self._local).state.table is table:
                    try:
                        next(scan)
                    except StopIteration as finished:
                        page: Page = finished.value
                        if not wanted.filtered:
                            return page
                        # A key may have passed to another holder since its slice.
                        return page._replace(rows=[row for row in page.rows if wanted.has(*row)])
                    yield

    def _scanned_page(self, table: LockTable, wanted: Selection, after: bytes, limit: int) -> Scan[Page]:
        with closing(table.page(after, wanted.prefix, limit, _key_filter(table, wanted, after))) as page:
            while not page.step(SLICE):
                yield
        return Page(
            list(map(Row, page.keys, page.result, strict=True)), page.last_key is not None, page.last_key
        )

    def _later_page(self, table: LockTable, wanted: Selection, after: bytes, limit: int) -> Scan[Page]:
        def passes(key: bytes) -> bool:
            return wanted.has(key, table.held.get(key) if wanted.by_grant else None)

        listing = self._local.domain_id, wanted
        # No key is empty, so `bool` passes all of them, and costs far less than a call of Python.
        keys = yield from self.later_pages.keys(
            table, listing, passes if wanted.filtered else bool, after, limit
        )
        rows = [Row(key, held) for key in keys[:limit] if (held := table.held.get(key)) is not None]
        return (
            Page(rows, more=True, last_key=keys[limit - 1]) if len(keys) > limit else Page(rows, more=False)
        )

    def by_time(self, order: str, wanted: Selection, limit: int) -> Scan[Page]:
        """Find the oldest grants (`age`), or those that expire first (`lease_left`)."""
        assert order in ("age", "lease_left"), order
        table = require_member(self._local).state.table
        needed = limit + 1  # One extra row shows whether there are more.
        skips_rows = wanted.filtered or (wanted.grouped and table.held.groups)
        count = HEAD_MAX if skips_rows else needed
        head = table.oldest(count) if order == "age" else table.least_left(count)
        found = wanted.first(self._rows(head, wanted), needed)
        if len(found) == needed or len(head) == table.held.count:
            return Page(found[:limit], more=len(found) == needed)
        if not wanted.filtered:  # A dashboard asks for this every second, so it must not scan the table.
            return Page(found, more=False, head_only=True)
        found = yield from self._rank_all(order, wanted, needed)
        still_held = [row for row in found if row.held and table.held.find(row.key, row.held.token)]
        return Page(still_held[:limit], more=len(found) == needed)

    def _rank_all(self, order: str, wanted: Selection, count: int) -> Scan[list[Row]]:
        """Scan the table, and keep the best `count` rows after each slice."""
        rank = attrgetter("token" if order == "age" else "due_ns")
        best: list[Row] = []
        with closing(grant_slices(self._local)) as slices:
            for records in slices:
                if passing := [held for held in records for key in held.keys if wanted.has(key, held)]:
                    # A key set has several rows, but must be ranked once.
                    candidates = dict.fromkeys([row.held for row in best if row.held is not None] + passing)
                    best = wanted.first(self._rows(sorted(candidates, key=rank), wanted), count)
                if order == "age" and len(best) == count:  # Later slices have only newer grants.
                    break
                yield
        return best

    def _rows(self, records: list[LockRecord], wanted: Selection) -> Iterable[Row]:
        return (
            Row(key, held)
            for held in records
            for key in (self._busiest_first(held) if wanted.grouped else held.keys)
        )

    def _busiest_first(self, held: LockRecord) -> Sequence[bytes]:
        keys, leader = held.keys, self._leadership.serving
        if leader is None or len(keys) == 1:
            return keys
        return sorted(keys, key=leader.lock_manager.waiting_for, reverse=True)

    def by_queue(self, wanted: Selection, limit: int) -> Scan[Page]:
        """Find the keys with the most waiters. This needs the leader."""
        manager = require_leader(self._local, self._leadership).lock_manager
        table = require_member(self._local).state.table
        if wanted.filtered:
            states = list(manager.keys.states.values())
            longest: list[tuple[int, bytes]] = []
            for start in range(0, len(states), SLICE):
                longest += (
                    (-state.waiting, state.key)
                    for state in states[start : start + SLICE]
                    if state.first and wanted.has(state.key, any_grant(table, state.key, wanted))
                )
                longest = sorted(longest)[: limit + 1]
                yield
                require_same_term(self._local, self._leadership, manager)
            keys = [key for _, key in longest]
        else:
            keys = [queue.key for queue in manager.longest_queues(limit + 1)]
        rows = [Row(key, any_grant(table, key, wanted)) for key in keys[:limit]]
        return Page([row for row in rows if wanted.has(*row)], more=len(keys) > limit)

    def or_holder(
        self, matches: Callable[[bytes], object], *, notes: bool = False
    ) -> Callable[[bytes], object]:
        """Widen a filter, so that a key also passes if a holder's name does, or with `notes` its note or token name."""

        def matches_holder(held: LockRecord) -> object:
            return matches(held.name.encode()) or (
                notes and (matches(held.note.encode()) or matches(held.token_name.encode()))
            )

        def matches_either(key: bytes) -> object:
            index = require_member(self._local).state.table.held
            semaphore = index.semaphores.get(key)
            holders = (
                [index.get(key)] if semaphore is None else islice(semaphore.permits.values(), HOLDERS_MAX)
            )
            return matches(key) or any(held is not None and matches_holder(held) for held in holders)

        return matches_either


def any_grant(table: LockTable, key: bytes, wanted: Selection | None = None) -> LockRecord | None:
    """Return a key's grant. For a semaphore or readers, return the first whose holder is `wanted`."""
    semaphore = table.held.semaphores.get(key)
    if semaphore is None:
        return table.held.get(key)
    return next(
        (held for held in semaphore.permits.values() if wanted is None or wanted.has_grant(held)), None
    )


def describes(words: str, name: str, note: str, token_name: str) -> bool:
    """Return whether these are whole words of a call's client name or note, or are the name of its client token."""
    return is_named(name, words) or words == token_name or (words in note and mentions(note, words))


def _key_filter(table: LockTable, wanted: Selection, after: bytes) -> KeyFilter:
    matches = (lambda key: wanted.has(key, table.held.get(key))) if wanted.by_grant else wanted.matches
    return _OncePerGroup(table, after, matches).passes if wanted.grouped else matches


class _OncePerGroup:
    """Narrows a filter of stored keys, so that it passes only one for each key set, semaphore and shared lock."""

    def __init__(self, table: LockTable, after: bytes, matches: KeyFilter) -> None:
        self._table = table
        self._matches = matches
        self._listed = {after.partition(b" ")[0]}  # The previous page may have ended with a permit.

    def passes(self, key: bytes) -> bool:
        held = self._table.held.get(key)
        group = None if held is None or held.plain else held.keys[0]
        if group in self._listed or (self._matches is not None and not self._matches(key)):
            return False
        if group is not None:
            self._listed.add(group)
        return True
