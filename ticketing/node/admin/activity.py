"""Remember which grants have ended and which keys are busy, in bounded memory.

Every member applies every entry, so each keeps its own history and a leader change loses none of it. The request path
only appends to a queue. Housekeeping files the queued items in bulk.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator
from operator import itemgetter
from typing import NamedTuple

from ticketing.locks.table.record import GroupRecord, LockRecord
from ticketing.locks.table.table import LockTable, Revocation
from ticketing.node.events import EventLog
from ticketing.node.shell import Shell
from ticketing.units import MS, SECOND

PER_KEY = 16
"""A key keeps at least this many ends, and at most `TRIM` more. A busy key therefore pushes out only its own."""
TRIM = 8
RELEASES_MAX = 16_384
RARE_MAX = 2_048
"""The size of one half of the stores for expiries and for revocations."""
HOT_KEYS_MAX = 2_048
WINDOW_NS = 30 * SECOND
EXPIRIES_PER_S = 10
"""Further expiries are counted in the log and missing from the event stream. The history has them."""

End = tuple[LockRecord, int, int, object]
"""An ended grant: its record, the end's timestamp, the table's next fencing token then, and the cause.

The cause is False for a release, True for an expiry, or a `Revoked`.
"""


class Revoked(NamedTuple):
    """The operator and the reason of a revocation."""

    who: str
    why: str


class RecentEnds:
    """The last ends of the most recently used keys.

    Keys live in a young and an old half. A full young half replaces the old one, which evicts keys in bulk.
    """

    def __init__(self, half: int) -> None:
        self._half = half
        self._size = 0
        self._young: dict[bytes, list[End]] = {}
        self._old: dict[bytes, list[End]] = {}

    def add(self, key: bytes, end: End) -> None:
        """Record an end as the key's newest."""
        if self._size >= self._half:
            self._young, self._old, self._size = {}, self._young, 0
        ends = self._young.get(key)
        if ends is None:
            ends = self._young[key] = self._old.pop(key, [])
            self._size += len(ends)
        ends.append(end)
        self._size += 1
        if len(ends) > PER_KEY + TRIM:
            del ends[:TRIM]
            self._size -= TRIM

    def of(self, key: bytes) -> list[End]:
        """Return a key's ends, oldest first."""
        return self._young.get(key) or self._old.get(key, [])

    def items(self) -> Iterator[tuple[bytes, list[End]]]:
        """Iterate over all keys with their ends."""
        yield from self._old.items()
        yield from self._young.items()


class KeyTotals:
    """One sum for each key, over the current and the previous window.

    When there are too many keys, the smaller half is dropped. A total can therefore be too low, but never too high.
    """

    def __init__(self) -> None:
        self.current: Counter[bytes] = Counter()
        self._previous: Counter[bytes] = Counter()

    def prune(self) -> None:
        """Restore the bound on the number of keys."""
        if len(self.current) > HOT_KEYS_MAX:
            self.current = Counter(
                dict(sorted(self.current.items(), key=itemgetter(1))[-HOT_KEYS_MAX // 2 :])
            )

    def next_window(self) -> None:
        """Forget the previous window."""
        self.current, self._previous = Counter(), self.current

    def totals(self) -> Counter[bytes]:
        """Return the sums of both windows."""
        return self.current + self._previous


class Activity:
    """Files the ended grants of the lock table and the finished waits of the lock manager."""

    def __init__(self, shell: Shell, events: EventLog, waits: deque[tuple[bytes, int, bool]]) -> None:
        self._shell = shell
        self._events = events
        self._waits = waits
        self.released = RecentEnds(RELEASES_MAX)
        self.expired = RecentEnds(RARE_MAX)
        self.revoked = RecentEnds(RARE_MAX)
        self.grants, self.wait_ns, self.timeouts = KeyTotals(), KeyTotals(), KeyTotals()
        """Grants count when they end, on every member. Only a leader sees waits."""
        self.since_ns = self.window_since_ns = self._current_since_ns = shell.elapsed_ns()
        """`since_ns` is the start of the history, and `window_since_ns` that of the totals."""
        self._revocations: dict[int, Revoked] = {}
        self._second_ends_ns = 0
        self._expiries = 0

    def note_revocations(self, revocations: list[Revocation]) -> None:
        """Note the causes of ends that `collect` has yet to file."""
        for revocation in revocations:
            command = revocation.command
            self._revocations[command.change.expect] = Revoked(command.who, command.why)

    def collect(self, table: LockTable, now_ns: int) -> None:
        """File everything that has happened since the previous call."""
        if now_ns - self._current_since_ns >= WINDOW_NS:
            self.window_since_ns, self._current_since_ns = self._current_since_ns, now_ns
            for totals in (self.grants, self.wait_ns, self.timeouts):
                totals.next_window()
        if self._expiries and now_ns >= self._second_ends_ns:
            if (skipped := self._expiries - EXPIRIES_PER_S) > 0:
                message = "More leases expired. `ticketing locks history` lists them."
                self._shell.log("info", "leases expired", message=message, count=skipped)
            self._expiries = 0
        if table.ended:
            self._file_ends(table.ended, now_ns)
        if self._waits:
            self._file_waits()

    def _file_ends(self, ended: deque[tuple[LockRecord, int, int, bool]], now_ns: int) -> None:
        keys: list[bytes] = []
        release, revocations = self.released.add, self._revocations
        for end in ended:
            held = end[0]
            if type(held) is LockRecord and not end[3] and not revocations:
                release(held.key, end)
                keys.append(held.key)
            else:
                keys += self._file_other(end, now_ns)
        ended.clear()
        revocations.clear()
        self.grants.current.update(keys)
        self.grants.prune()

    def _file_other(self, end: End, now_ns: int) -> tuple[bytes, ...]:
        held, stamp_ns, next_token, expired = end
        cause = self._revocations.pop(held.token, expired)
        store = self.revoked if isinstance(cause, Revoked) else self.expired if expired else self.released
        keys = keys_of(held)
        for key in keys:
            store.add(key, (held, stamp_ns, next_token, cause))
        if expired:
            self._report_expiry(held, keys[0], now_ns)
        return keys

    def _report_expiry(self, held: LockRecord, key: bytes, now_ns: int) -> None:
        if not self._expiries:
            self._second_ends_ns = now_ns + SECOND
        self._expiries += 1
        if self._expiries <= EXPIRIES_PER_S:
            fields = {
                "key": key.decode("utf-8", "replace"),
                "token": str(held.token),
                "name": held.name,
                "token_name": held.token_name or None,
                "held_ms": max(0, self._shell.wall_ns() // MS - held.granted_wall_ms),
            }
            message = "A lease expired, because its holder neither released nor extended it."
            self._shell.log("info", "lease expired", message=message, **fields)
            self._events.add("lock", what="expired", **fields)

    def _file_waits(self) -> None:
        wait_ns, timeouts = self.wait_ns.current, self.timeouts.current
        for key, waited_ns, timed_out in self._waits:
            wait_ns[key] = wait_ns.get(key, 0) + waited_ns
            if timed_out:
                timeouts[key] += 1
        self._waits.clear()
        self.wait_ns.prune()
        self.timeouts.prune()


def keys_of(held: LockRecord) -> tuple[bytes, ...]:
    """Return the keys of a grant as its client named them."""
    return held.keys if isinstance(held, GroupRecord) else (held.key,)
