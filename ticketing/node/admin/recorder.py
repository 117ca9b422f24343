"""Queue the grants for the history. The shell takes them in batches and writes them to disk.

A position names a state of the lock table. Two batches join if one begins at the position where the other ends.

Invariant: if a grant ended and no batch has it, then its batch says that it dropped grants, or the positions of two
batches do not join. An answer can therefore always say where it is incomplete.
"""

from __future__ import annotations

import zlib
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import Final, NamedTuple

from ticketing.locks.table.record import Ended, LockRecord
from ticketing.locks.table.table import LockTable
from ticketing.locks.token_names import split_label
from ticketing.node.shell import Shell
from ticketing.reports.models import HISTORY_KINDS
from ticketing.units import MS, SECOND

HELD, RELEASED, EXPIRED, REVOKED, TAKEN = OUTCOMES = range(5)
"""What became of a grant. TAKEN is a release by another client. The numbers are stored."""
KIND_OF = (*HISTORY_KINDS, "released")
"""The event kind of each outcome."""

QUEUE_MAX = 25_000
"""The grants that fit in the queue. This covers a burst, or ten seconds of a sale while the disk is busy."""
GRANTS_PER_S = 2_600
"""The sustained rate of the history. A row costs more than its lock, so this limits the history's CPU time."""
REFRESH_NS = 30 * SECOND
REFRESHED_MAX = 1_000
"""The oldest running grants are written again, so that they outlast a gap and the deletion of old rows."""
BATCHES_MAX = 8

key_crc: Final = zlib.crc32
"""What the index of keys stores in place of a key."""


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


ReleaseRow = tuple[int, str, str, str, str, int, int, int, int, int]
"""The fields of a `GrantRow` that differ between plain releases, and the `key_crc`."""


def rows_of(
    held: LockRecord,
    last_ms: int,
    outcome: int = HELD,
    grants_later: int = 0,
    who: str = "",
    why: str = "",
    *,
    only: bytes = b"",
) -> list[GrantRow]:
    """Return a grant's row for each of its keys, or `only` for that one."""
    keys, (name, note, token_name) = held.keys, split_label(held.label)
    slot = held.slot if held.limit else None
    set_size = None if held.plain or held.limit else len(keys)
    grant = (name, note, token_name, held.lease, slot, held.shared, set_size, held.granted_wall_ms)
    end = (max(last_ms, held.granted_wall_ms), outcome, grants_later, who, why)
    rows = []
    for part, key in enumerate(keys):
        if not only or key == only:
            rows.append(GrantRow._make((held.token, part, key.decode(), *grant, *end)))
    return rows


@dataclass
class Batch:
    """What happened to one table between two positions."""

    before: str
    from_ms: int
    after: str = ""
    to_ms: int = 0
    ends: list[Ended] = field(default_factory=list)
    running: list[LockRecord] = field(default_factory=list)
    """Grants that are still held. They get a row now, because a crash of the cluster would leave them no end."""
    revocations: dict[int, Cause] = field(default_factory=dict)
    """By fencing token."""
    reached_ms: int = 0
    """The table has every change until this time. On a node that lags, that is long before `to_ms`."""
    dropped_from_ms: int | None = None
    """The queue was full, so grants are missing from this time until `to_ms`."""
    current: bool = True
    """The node heard from a leader at `to_ms`."""
    wall_offset_ns: int = 0
    """The wall clock minus the elapsed clock."""

    # The history's thread builds the rows, so that the event loop only collects references.

    def release_rows(self) -> Iterator[ReleaseRow]:
        """Yield the exclusive keys that their holders released. Most grants end so, and short rows cost less."""
        label = name = note = token_name = ""
        for end in self.ends:
            if not self._is_plain_release(end):
                continue
            held = end.held
            if held.label != label:
                label = held.label
                name, note, token_name = split_label(label)
            token, key, granted_ms = held.token, held.key.decode(), held.granted_wall_ms
            last_ms = max(end.wall_ms or self._wall_ms(end.stamp_ns), granted_ms)
            later = end.next_token - token
            yield (
                token,
                key,
                name,
                note,
                token_name,
                held.lease,
                granted_ms,
                last_ms,
                later,
                key_crc(held.key),
            )

    def other_rows(self) -> Iterator[GrantRow]:
        """Yield the rows of all other grants."""
        for end in self.ends:
            if self._is_plain_release(end):
                continue
            held = end.held
            if cause := self.revocations.get(held.token):
                outcome, who, why = REVOKED, cause.who, cause.why
            elif end.expired:
                outcome, who, why = EXPIRED, "", ""
            else:
                outcome, who, why = TAKEN if end.by else RELEASED, end.by, ""
            ended_ms = end.wall_ms or self._wall_ms(end.stamp_ns)
            yield from rows_of(held, ended_ms, outcome, end.next_token - held.token, who, why)
        for held in self.running:
            # Without a leader, a grant is only known to have lasted until its latest extension.
            yield from rows_of(held, self.to_ms if self.current else self._wall_ms(held.stamp_ns))

    def _is_plain_release(self, end: Ended) -> bool:
        if self.revocations and end.held.token in self.revocations:
            return False
        return end.held.plain and not end.expired and not end.by

    def _wall_ms(self, elapsed_ns: int) -> int:
        return min(self.to_ms, (elapsed_ns + self.wall_offset_ns) // MS)


class _Allowance:
    """A token bucket of grants, which holds at most `QUEUE_MAX` and refills at `GRANTS_PER_S`."""

    def __init__(self, now_ns: int) -> None:
        self.grants = QUEUE_MAX
        """How many the open batch may have. Each covers one start and one end."""
        self._refilled_ns = now_ns

    def spend(self, grants: int) -> None:
        self.grants = max(0, self.grants - grants)

    def refill(self, now_ns: int) -> None:
        self.grants = min(QUEUE_MAX, self.grants + (now_ns - self._refilled_ns) * GRANTS_PER_S // SECOND)
        self._refilled_ns = now_ns


class Recorder:
    """The history's bounded queue. It does nothing unless the shell enables it before the node starts."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell
        self.enabled = False
        self._batch = Batch("", 0)
        self._finished: deque[Batch] = deque(maxlen=BATCHES_MAX)
        self._allowance = _Allowance(shell.elapsed_ns())
        self._refresh_ns = 0
        self._unseen_token = 0
        """Running grants from this fencing token on are in no batch yet."""

    def begin(self, table: LockTable) -> None:
        """Follow a table that was formed, resumed or installed from a snapshot."""
        self._batch = Batch(_position(table), self._shell.wall_ns() // MS)
        self._unseen_token = 0

    def add(self, ends: Sequence[Ended], revocations: Mapping[int, Cause]) -> None:
        """Queue at least one ended grant. Those that do not fit are dropped."""
        if not self.enabled:
            return
        batch = self._batch
        room = max(0, self._allowance.grants - len(batch.ends))
        batch.ends += islice(ends, room)
        batch.reached_ms = ends[-1].wall_ms
        if len(ends) > room:
            self.mark_dropped(ends[room].wall_ms)
        # Revocations are rare and matter most, so they may exceed the room.
        if revocations and (room or len(batch.revocations) < QUEUE_MAX):
            batch.revocations.update(revocations)
            batch.ends += (end for end in islice(ends, room, None) if end.held.token in revocations)

    def mark_dropped(self, from_ms: int = 0) -> None:
        """Note that the open batch lacks grants, from its start or from an earlier time."""
        batch = self._batch
        batch.dropped_from_ms = min(from_ms or batch.from_ms, batch.dropped_from_ms or batch.from_ms)

    def finish(self, table: LockTable, *, current: bool, serving: bool = False) -> None:
        """Close the batch, once the table's ends are added. `current` means that this node hears from a leader."""
        if not self.enabled:
            return
        batch, now_ns, wall_ns = self._batch, self._shell.elapsed_ns(), self._shell.wall_ns()
        self._add_new_grants(table)
        self._allowance.spend(max(len(batch.ends), len(batch.running)))
        if current and now_ns >= self._refresh_ns:
            self._refresh_ns = now_ns + REFRESH_NS
            batch.running += islice(table.held.values(), REFRESHED_MAX)
        if serving and table.held.count:  # Only the leader knows that silence means no change.
            batch.reached_ms = max(batch.reached_ms, batch.from_ms)
        batch.after, batch.to_ms = _position(table), wall_ns // MS
        batch.current, batch.wall_offset_ns = current, wall_ns - now_ns
        self._finished.append(batch)
        self._batch, self._unseen_token = Batch(batch.after, batch.to_ms), table.next_token

    def _add_new_grants(self, table: LockTable) -> None:
        batch = self._batch
        for held in newest_grants(table):
            if held.token < self._unseen_token:
                break
            if len(batch.running) == self._allowance.grants:
                self.mark_dropped()
                break
            batch.running.append(held)
        if batch.running:
            batch.reached_ms = max(batch.reached_ms, batch.running[0].granted_wall_ms)

    def take(self) -> list[Batch]:
        """Return the finished batches, oldest first. Call this only when the previous ones have been written."""
        batches = list(self._finished)
        self._finished.clear()
        # Only here, so that a stuck disk cannot grow the queue.
        self._allowance.refill(self._shell.elapsed_ns())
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
