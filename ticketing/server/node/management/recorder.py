"""Queue the grants for the history. The shell takes them in batches and writes them to disk.

A position names a state of the lock table. Two batches join if one begins at the position where the other ends.

Invariant: if a grant ended and no batch has it, then its batch says that it dropped grants, or the positions of two
batches do not join. An answer can therefore always say where it is incomplete.
"""

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Final, NamedTuple

from ticketing.common.units import MS, SECOND
from ticketing.protocol.fields import SHARED
from ticketing.protocol.reports.models import HISTORY_KINDS
from ticketing.protocol.reports.slots import ranges_of
from ticketing.server.locks.change import UNKNOWN_WAIT
from ticketing.server.locks.manager.give_ups import EndedCalls
from ticketing.server.locks.table.record import Ended, LockRecord
from ticketing.server.locks.table.table import LockTable
from ticketing.server.locks.token_names import split_label
from ticketing.server.node.management.draft import Draft, details_of, permit_limit
from ticketing.server.node.shell import Shell
from ticketing.server.raft.types import MIB

OUTCOMES = range(5)
"""What became of a grant. The numbers are stored."""
HELD: Final = 0
RELEASED: Final = 1
EXPIRED: Final = 2
REVOKED: Final = 3
TAKEN: Final = 4
"""A release by another client."""
PLAIN = HELD, RELEASED
RARE = EXPIRED, REVOKED, TAKEN
"""A full history keeps these outcomes for longer, and a copy brings them first."""
KIND_OF = (*HISTORY_KINDS, "released")
"""The event kind of each outcome."""

QUEUE_BYTES = 32 * MIB
"""The memory of the grants in the queue. This covers two seconds of a busy disk at 25,000 grants a second."""
REVOKED_BYTES = 4 * MIB
"""Revocations are rare and matter most, so they may exceed the queue's room by this much."""
GAVE_UP_BYTES = 4 * MIB
"""The calls that gave up have this room in each batch, so that they take none from the grants."""
GRANT_BYTES: Final = 520
"""The most memory of a queued grant's objects, without the characters of its texts."""
KEY_BYTES: Final = 56
"""The same for each key of a key set."""
MASK_BYTES: Final = 64
"""The same for the mask of a weighted grant, without its digits."""
REFRESH_NS = 30 * SECOND
REFRESHED_MAX = 1_000
"""The oldest running grants are written again, so that they outlast a gap and the deletion of old blocks."""
BATCHES_MAX = 8
SPAN_BITS: Final = 11
"""The history stores grants together if their fencing tokens differ only in this many bits. The number is stored."""
_SPAN_MASK: Final = -1 << SPAN_BITS
_UNTIMED: Final = -1
EARLY_DRAFTS_MAX = 64
"""The event loop begins this many drafts for a batch at most, because even an empty one takes a kilobyte."""


class Cause(NamedTuple):
    """Who revoked a grant, and why."""

    who: str
    why: str


class GrantRow(NamedTuple):
    """One key of one grant."""

    token: int
    part: int
    """The key's position in its key set."""
    key: str
    name: str
    note: str
    token_name: str
    lease: int
    slot: int | None
    """Set for a permit or a reader."""
    shared: bool
    set_size: int | None
    granted_ms: int
    last_ms: int
    """When the grant ended, or was last seen to be held."""
    outcome: int
    grants_later: int
    """How far the fencing tokens had advanced at its end. This orders events, because wall clocks can step back."""
    who: str
    why: str
    waited_ms: int | None = None
    """How long the call waited for the grant, if that is known."""
    limit: int | None = None
    """Set for a permit."""
    weight: int = 1
    slot_ranges: str | None = None
    """Set for a weight above 1."""


class Entry(NamedTuple):
    """One grant with all its keys, as the history stores it. Fields that `GrantRow` also has mean the same."""

    token: int
    keys: bytes
    """Separated by spaces, which no key contains."""
    label: str
    lease: int
    granted_ms: int
    last_ms: int
    outcome: int
    next_token: int
    """The next fencing token at the grant's end, or at its start if it has no end."""
    details: Sequence[Any] | None
    """The `slot`, `shared`, `set_size`, `who` and `why` of its rows, or None for `NO_DETAILS`.

    A weighted grant adds the bytes of its mask of slots.
    """
    waited_ms: int = UNKNOWN_WAIT
    """Snapshots lack it, so it can be known in one entry of a grant and unknown in another."""
    limit: int = 0
    """A permit's limit, otherwise 0."""


class GaveUp(NamedTuple):
    """A call that timed out, was cancelled or met a quota. Only the leader knows of it, so a crash can lose it."""

    keys: bytes
    """As in `Entry`. It is empty in a row that counts the calls of too many keys."""
    label: str
    limit: int
    shared: bool
    cancelled: bool
    ended_ms: int
    waited_ms: int
    next_token: int
    """The next fencing token when the node filed the row, which places it among the grants."""
    calls: int
    """A row of several calls has their latest end, their mean wait, and only the token name in its label."""
    weight: int = 1
    refused: bool = False
    """A quota refused the call."""


NO_DETAILS: Final = (None, False, None, "", "")


def weight_of(details: Sequence[Any] | None) -> int:
    """Return how many permits the grant with these `Entry.details` took."""
    return (
        1 if details is None or len(details) == len(NO_DETAILS) else int.from_bytes(details[-1]).bit_count()
    )


def rows_of(entry: Entry, only: bytes = b"") -> list[GrantRow]:
    """Return a grant's row for each of its keys, or `only` for that one."""
    slot, shared, set_size, who, why, *mask = entry.details or NO_DETAILS
    grants_later = 0 if entry.outcome == HELD else entry.next_token - entry.token
    grant = (*split_label(entry.label), entry.lease, slot, shared, set_size, entry.granted_ms)
    end = (entry.last_ms, entry.outcome, grants_later, who, why)
    wait = (None if entry.waited_ms == UNKNOWN_WAIT else entry.waited_ms, entry.limit or None)
    slots = (weight_of(entry.details), ranges_of(int.from_bytes(mask[0])) if mask else None)
    rows = []
    for part, key in enumerate(entry.keys.split(b" ")):
        if not only or key == only:
            rows.append(GrantRow._make((entry.token, part, key.decode(), *grant, *end, *wait, *slots)))
    return rows


def running_entry(held: LockRecord, seen_ms: int) -> Entry:
    """Return the entry of a grant that was still held at `seen_ms`."""
    keys, last_ms = b" ".join(held.keys), max(seen_ms, held.granted_wall_ms)
    grant = (held.token, keys, held.label, held.lease, held.granted_wall_ms)
    details = None if held.plain else details_of(held)
    return Entry(*grant, last_ms, HELD, held.token + 1, details, held.waited_ms, permit_limit(held.limit))


@dataclass
class Batch:
    """What happened to one table between two positions."""

    before: str
    from_ms: int
    after: str = ""
    to_ms: int = 0
    ends: list[Ended] = field(default_factory=list)
    """The ends that `add` has left for the history's thread."""
    running: list[LockRecord] = field(default_factory=list)
    """Grants that are still held. They get an entry now, because a crash of the cluster would leave them no end."""
    revocations: dict[int, Cause] = field(default_factory=dict)
    """By fencing token."""
    gave_up: list[GaveUp] = field(default_factory=list)
    reached_ms: int = 0
    """The table has every change until this time. On a node that lags, that is long before `to_ms`."""
    dropped_from_ms: int | None = None
    """The queue was full, so grants are missing from this time until `to_ms`."""
    current: bool = True
    """The node heard from a leader at `to_ms`."""
    wall_offset_ns: int = 0
    """The wall clock minus the elapsed clock."""
    queued_bytes: int = 0
    """What the batch took of `QUEUE_BYTES`."""
    _drafts: dict[int, Draft] = field(default_factory=dict)
    """The other ends, by span and outcome."""

    def add(self, ends: list[Ended]) -> None:
        """Add ends, after their `revocations`.

        Drafts take them now, while the processor's cache has their records, whose memory then serves the next grants.
        Only an end without a time must wait for `to_ms`.
        """
        for group, same in self._groups(ends).items():
            draft = self._drafts.get(group)
            if group == _UNTIMED or (draft is None and len(self._drafts) >= EARLY_DRAFTS_MAX):
                self.ends += same
            else:
                self._drafts[group] = self._extended(draft or Draft(group & ~_SPAN_MASK), same)

    def take_drafts(self) -> Iterator[Draft]:
        """Yield all grants of a finished batch. It lets go of each draft, so that its keys are freed while cached."""
        for group in list(self._drafts):
            yield self._drafts.pop(group)
        timed = [
            end
            if end.wall_ms
            else Ended(end.held, 0, end.next_token, self._wall_ms(end.stamp_ns), end.expired, end.by)
            for end in self.ends
        ]
        for group, same in self._groups(timed, untimed=False).items():
            yield self._extended(Draft(group & ~_SPAN_MASK), same)
        running: defaultdict[int, list[LockRecord]] = defaultdict(list)
        for held in self.running:
            running[held.token >> SPAN_BITS].append(held)
        for records in running.values():
            yield self._extended(Draft(HELD), [self._last_seen(held) for held in records])

    def _last_seen(self, held: LockRecord) -> Ended:
        # Without a leader, a grant is only known to have lasted until its latest extension.
        seen_ms = self.to_ms if self.current else self._wall_ms(held.stamp_ns)
        return Ended(held, 0, held.token + 1, seen_ms, False, "")

    def _groups(self, ends: list[Ended], *, untimed: bool = True) -> dict[int, list[Ended]]:
        """Group ends by the first fencing token of their span plus their outcome."""
        groups: dict[int, list[Ended]] = {}
        same: list[Ended] = []
        revocations = self.revocations
        first = after = 0  # `same` has the plain releases of these fencing tokens, which are most ends.
        for end in ends:
            token = end.held.token
            if not first <= token < after or end.expired or end.by or revocations or not end.wall_ms:
                first = after = token & _SPAN_MASK
                if not end.wall_ms and untimed:
                    group = _UNTIMED
                elif token in revocations:
                    group = first + REVOKED
                elif end.expired or end.by:
                    group = first + (EXPIRED if end.expired else TAKEN)
                else:
                    group, after = first + RELEASED, first + (1 << SPAN_BITS)
                same = groups.setdefault(group, [])
            same.append(end)
        return groups

    def _extended(self, draft: Draft, ends: list[Ended]) -> Draft:
        draft.add(ends)
        if draft.outcome == REVOKED:
            draft.details[-len(ends) :] = [
                details_of(end.held, *self.revocations[end.held.token]) for end in ends
            ]
        elif draft.outcome == TAKEN:
            draft.details[-len(ends) :] = [details_of(end.held, end.by) for end in ends]
        return draft

    def _wall_ms(self, elapsed_ns: int) -> int:
        return min(self.to_ms, (elapsed_ns + self.wall_offset_ns) // MS)


def _bytes_of(held: LockRecord, more: str = "") -> int:
    """Estimate the memory that a queued grant keeps, with `more` text about its end."""
    text = held.label + more
    size = GRANT_BYTES + len(held.key) + (len(text) if text.isascii() else 4 * len(text))
    if not held.plain:
        for key in held.keys:
            size += KEY_BYTES + len(key)
        if mask := held.mask:
            size += MASK_BYTES + mask.bit_length() // 7
    return size


class Recorder:
    """The history's bounded queue. It does nothing unless the shell enables it before the node starts."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell
        self.enabled = False
        self._batch = Batch("", 0)
        self._finished: deque[Batch] = deque(maxlen=BATCHES_MAX)
        self._room_bytes = QUEUE_BYTES
        """What the finished batches have left for the open one."""
        self._ends_bytes = 0
        """What the ends of the open batch take of that."""
        self._gave_up_bytes = 0
        self._refused_at: dict[tuple[bytes, str, int, int], int] = {}
        """Where the open batch has the refusals of some keys, label, limit and weight."""
        self._refresh_ns = 0
        self._unseen_token = 0
        """Running grants from this fencing token on are in no batch yet."""

    def begin(self, table: LockTable) -> None:
        """Follow a table that was formed, resumed or installed from a snapshot."""
        self._batch = Batch(_position(table), self._shell.wall_ns() // MS)
        self._unseen_token = self._ends_bytes = self._gave_up_bytes = 0
        self._refused_at.clear()

    def add(self, ends: list[Ended], revocations: dict[int, Cause]) -> None:
        """Queue at least one ended grant. Those that do not fit are dropped."""
        if not self.enabled:
            return
        batch, used, room = self._batch, self._ends_bytes, self._room_bytes
        batch.reached_ms = ends[-1].wall_ms
        kept: list[Ended] = []
        dropped = False
        for end in ends:
            if revocations and (cause := revocations.get(end.held.token)) and used < room + REVOKED_BYTES:
                batch.revocations[end.held.token] = cause
                used += GRANT_BYTES + _bytes_of(end.held, cause.who + cause.why)
                kept.append(end)
            elif used < room:
                held = end.held
                if held.plain and not end.by and held.label.isascii():  # The usual grant is worth no call.
                    used += GRANT_BYTES + len(held.key) + len(held.label)
                else:
                    used += _bytes_of(held, end.by)
                kept.append(end)
            elif not dropped:
                dropped = True
                self.mark_dropped(end.wall_ms)
        self._ends_bytes = used
        batch.add(kept)

    def add_give_ups(self, rows: Sequence[EndedCalls], next_token: int) -> None:
        """Queue calls that gave up. Their count is a lower bound, so those that do not fit leave no gap."""
        if not self.enabled:
            return
        wall_offset_ns = self._shell.wall_ns() - self._shell.elapsed_ns()
        queued = self._batch.gave_up
        for row in rows:
            if self._gave_up_bytes >= GAVE_UP_BYTES:
                break
            keys, limit = b" ".join(row.keys), permit_limit(row.limit)
            ended_ms, waited_ms = (row.ended_ns + wall_offset_ns) // MS, row.waited_ns // row.calls // MS
            call = (keys, row.label, limit, row.limit == SHARED, row.cancelled)
            # A retry loop gets one row in each batch, so that it does not displace the calls that gave up.
            at = len(queued)
            if row.refused:
                at = self._refused_at.setdefault((keys, row.label, limit, row.weight), at)
            calls = row.calls + (queued[at].calls if at < len(queued) else 0)
            new = GaveUp(*call, ended_ms, waited_ms, next_token, calls, row.weight, row.refused)
            if at < len(queued):
                queued[at] = new
            else:
                queued.append(new)
                self._gave_up_bytes += GRANT_BYTES + len(keys) + 4 * len(row.label)

    def mark_dropped(self, from_ms: int = 0) -> None:
        """Note that the open batch lacks grants, from its start or from an earlier time."""
        batch = self._batch
        batch.dropped_from_ms = min(from_ms or batch.from_ms, batch.dropped_from_ms or batch.from_ms)

    def finish(self, table: LockTable, *, current: bool, serving: bool = False) -> None:
        """Close the batch, once the table's ends are added. `current` means that this node hears from a leader."""
        if not self.enabled:
            return
        batch, now_ns, wall_ns = self._batch, self._shell.elapsed_ns(), self._shell.wall_ns()
        # The table keeps a running grant's memory, and a later batch pays for its end. So the larger part counts.
        batch.queued_bytes = max(self._ends_bytes, self._add_new_grants(table))
        self._room_bytes -= batch.queued_bytes
        self._ends_bytes = self._gave_up_bytes = 0
        self._refused_at.clear()
        refreshes = current and now_ns >= self._refresh_ns
        if refreshes:
            self._refresh_ns = now_ns + REFRESH_NS
            batch.running += islice(table.held.values(), REFRESHED_MAX)
        # Only the leader knows that silence means no change. A gap after a crash begins where it last said so.
        if serving and (table.held.count or refreshes):
            batch.reached_ms = max(batch.reached_ms, batch.from_ms)
        batch.after, batch.to_ms = _position(table), wall_ns // MS
        batch.current, batch.wall_offset_ns = current, wall_ns - now_ns
        self._finished.append(batch)
        self._batch, self._unseen_token = Batch(batch.after, batch.to_ms), table.next_token

    def _add_new_grants(self, table: LockTable) -> int:
        """Return the bytes of the grants that were added."""
        batch, used = self._batch, 0
        for held in newest_grants(table):
            if held.token < self._unseen_token:
                break
            if used >= self._room_bytes:
                self.mark_dropped()
                break
            used += _bytes_of(held)
            batch.running.append(held)
        if batch.running:
            batch.reached_ms = max(batch.reached_ms, batch.running[0].granted_wall_ms)
        return used

    def take(self) -> list[Batch]:
        """Return the finished batches, oldest first. Call this only when the previous ones have been written."""
        batches = list(self._finished)
        self._finished.clear()
        # Only here, so that a stuck disk cannot grow the queue.
        self._room_bytes = QUEUE_BYTES
        return batches


def newest_grants(table: LockTable) -> Iterator[LockRecord]:
    """Yield the running grants, newest first. The table must not change meanwhile."""
    end = table.held.tokens
    held = end.older
    while held is not end:
        yield held
        held = held.older


def _position(table: LockTable) -> str:
    """Every grant raises the first number, and without a grant every end lowers the second."""
    return f"{table.next_token}/{table.held.count}"
