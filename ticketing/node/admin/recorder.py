"""Choose the grants that go into the history, at a bounded rate. The shell takes them and writes them to disk.

Invariant: if a grant ended and no batch has it, then its batch is marked as sampled, or the positions of two batches
do not join. An answer can therefore always say where it is incomplete.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from ticketing.admin.models import HISTORY_KINDS
from ticketing.locks.commands import ChangeOwner
from ticketing.locks.table.record import LockRecord
from ticketing.locks.table.table import ENDED_MAX, LockTable
from ticketing.locks.token_names import split_label
from ticketing.node.shell import Shell
from ticketing.units import MS, SECOND

HELD, RELEASED, EXPIRED, REVOKED, TAKEN = OUTCOMES = range(5)
"""What became of a grant. TAKEN is a release by another client. The numbers are stored."""
KIND_OF = (*HISTORY_KINDS, "released")
"""The event kind of each outcome."""

ROWS_PER_S = 100
BURST = 2_000
"""A row costs more than the lock itself, so each outcome is sampled beyond this rate and burst."""
REFRESH_NS = 30 * SECOND
REFRESHED_MAX = 1_000
"""The oldest running grants are written again, so that after a crash the history knows how long they lasted."""
BATCHES_MAX = 8

Ended = tuple[LockRecord, int, int, ChangeOwner]
"""An item of `LockTable.ended`."""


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
    slot, set_size = held.slot if held.limit else None, None if held.plain or held.limit else len(held.keys)
    grant = (*split_label(held.label), held.lease, slot, held.shared, set_size, held.granted_wall_ms)
    end = (max(last_ms, held.granted_wall_ms), outcome, grants_later, who, why)
    return [
        GrantRow(held.token, part, key.decode(), *grant, *end)
        for part, key in enumerate(held.keys)
        if only in (b"", key)
    ]


@dataclass
class Batch:
    """What happened to one table between two positions."""

    before: str
    from_ms: int
    after: str = ""
    to_ms: int = 0
    rows: list[GrantRow] = field(default_factory=list)
    sampled_from_ms: int | None = None
    """Rows are missing from this time until `to_ms`."""


class Recorder:
    """Collects batches for the shell. It does nothing unless the shell enables it before the node starts."""

    def __init__(self, shell: Shell) -> None:
        self._shell = shell
        self.enabled = False
        self._batch = Batch("", 0)
        self._finished: deque[Batch] = deque(maxlen=BATCHES_MAX)
        self._paid_until_ns = [shell.elapsed_ns() for _ in OUTCOMES]
        """The rows so far use up each outcome's rate until this time."""
        self._unseen_token = self._refresh_ns = 0

    def begin(self, table: LockTable) -> None:
        """Follow a table that was formed, resumed or installed from a snapshot."""
        self._batch = Batch(_position(table), self._shell.wall_ns() // MS)
        self._unseen_token = 0

    def add(
        self,
        outcome: int,
        ends: Sequence[Ended],
        cause: Callable[[Ended], tuple[str, str]] = lambda _: ("", ""),
    ) -> None:
        """Record ended grants, or a sample of them. `cause` returns who ended one, and why."""
        if not self.enabled or not ends:
            return
        offset_ns = self._shell.wall_ns() - self._shell.elapsed_ns()

        def rows(end: Ended) -> list[GrantRow]:
            held, stamp_ns, next_token, change = end
            # Leaders up to 0.2.0 do not date a release.
            ended_ms = change.wall_ms or (stamp_ns + offset_ns) // MS
            return rows_of(held, ended_ms, outcome, next_token - held.token, *cause(end))

        allowance = self._allowance(outcome)
        chosen = ends if len(ends) <= allowance else _sample(ends, allowance)
        if self._spend(outcome, map(rows, chosen)) < len(ends):
            self.mark_sampled(ends[0][3].wall_ms)

    def mark_sampled(self, from_ms: int = 0) -> None:
        """Note that the current batch lacks rows, from its start or from an earlier time."""
        batch = self._batch
        batch.sampled_from_ms = min(from_ms or batch.from_ms, batch.sampled_from_ms or batch.from_ms)

    def finish(self, table: LockTable, *, current: bool) -> None:
        """Close the batch, once the table's ends are added. `current` means that this node hears from a leader."""
        if not self.enabled:
            return
        batch, now_ns, now_ms = self._batch, self._shell.elapsed_ns(), self._shell.wall_ns() // MS
        # A grant that is still held gets a row now, because a crash of the cluster would leave it without an end.
        new, held = [], table.held.tokens.older
        for _ in range(self._allowance(HELD) + 1):
            if held is table.held.tokens or held.token < self._unseen_token:
                break
            new.append(held)
            held = held.older
        # Without a leader, a grant is only known to have lasted until its latest extension.
        rows = (
            rows_of(held, now_ms if current else now_ms - max(0, now_ns - held.stamp_ns) // MS)
            for held in new
        )
        if self._spend(HELD, rows) < len(new):
            self.mark_sampled()
        if current and now_ns >= self._refresh_ns:
            self._refresh_ns = now_ns + REFRESH_NS
            batch.rows += islice(
                (row for held in table.held.values() for row in rows_of(held, now_ms)), REFRESHED_MAX
            )
        batch.after, batch.to_ms = _position(table), now_ms
        self._finished.append(batch)
        self._batch, self._unseen_token = Batch(batch.after, now_ms), table.next_token

    def take(self) -> list[Batch]:
        """Return the finished batches, oldest first, and forget them."""
        batches = list(self._finished)
        self._finished.clear()
        return batches

    def _allowance(self, outcome: int) -> int:
        if outcome == REVOKED:  # Operators are slow, and their commands matter most.
            return ENDED_MAX
        ahead_ns = max(0, self._paid_until_ns[outcome] - self._shell.elapsed_ns())
        return max(0, BURST - ahead_ns * ROWS_PER_S // SECOND)

    def _spend(self, outcome: int, grants: Iterable[list[GrantRow]]) -> int:
        """Add whole grants while the allowance lasts, and return their number."""
        allowance, spent, count = self._allowance(outcome), 0, 0
        for rows in grants:
            if spent >= allowance:
                break
            self._batch.rows += rows
            spent, count = spent + len(rows), count + 1
        paid_until_ns = max(self._paid_until_ns[outcome], self._shell.elapsed_ns())
        self._paid_until_ns[outcome] = paid_until_ns + spent * SECOND // ROWS_PER_S
        return count


def _sample(ends: Sequence[Ended], count: int) -> list[Ended]:
    """Choose the oldest grants, so that a rush does not hide the nightly job. A few hot keys get one end each."""
    if len({end[0].key for end in islice(ends, 4 * count)}) < count:
        ends = list({end[0].key: end for end in reversed(ends)}.values())
    tokens = [end[0].token for end in ends]
    return [ends[index] for index in sorted(range(len(tokens)), key=tokens.__getitem__)[:count]]


def _position(table: LockTable) -> str:
    """Every grant raises the first number, and without a grant every end lowers the second."""
    return f"{table.next_token}/{table.held.count}"
