"""Pass the ended grants to the history and the log, and count which keys are busy.

The request path only appends to a queue. Housekeeping files the queued items in bulk, and so does an apply that
leaves many ends.
"""

from collections import Counter

from ticketing.common.units import MS, SECOND
from ticketing.server.locks.manager.stats import LockStats
from ticketing.server.locks.table.record import Ended
from ticketing.server.locks.table.table import LockTable, Revocation
from ticketing.server.node.events import EventLog
from ticketing.server.node.management.recorder import Cause, Recorder
from ticketing.server.node.shell import Shell

HOT_KEYS_MAX = 2_048
WINDOW_NS = 30 * SECOND
EXPIRIES_PER_S = 10
"""Further expiries are counted in the log and missing from the event stream. The history has them."""


class KeyTotals:
    """One sum for each key, over the current and the previous window.

    When there are too many keys, all but the highest are dropped. A total can therefore be too low, but never too high.
    """

    def __init__(self) -> None:
        # Plain dicts, because `Counter.update` would run an interpreted loop in the compiled build too.
        self._current: dict[bytes, int] = {}
        self._previous: dict[bytes, int] = {}

    def add(self, amounts: dict[bytes, int]) -> None:
        """Add an amount for each key."""
        current = self._current
        for key, amount in amounts.items():
            current[key] = current.get(key, 0) + amount
        self._trim()

    def count(self, keys: list[bytes]) -> None:
        """Add one for each key."""
        current = self._current
        for key in keys:
            current[key] = current.get(key, 0) + 1
        self._trim()

    def _trim(self) -> None:
        if len(self._current) > HOT_KEYS_MAX:
            floor = sorted(self._current.values())[-HOT_KEYS_MAX // 2]
            self._current = {key: total for key, total in self._current.items() if total > floor}

    def next_window(self) -> None:
        """Forget the previous window."""
        if self._current or self._previous:
            self._current, self._previous = {}, self._current

    def totals(self) -> Counter[bytes]:
        """Return the sums of both windows."""
        return Counter(self._current) + Counter(self._previous)


class Activity:
    """Files the ended grants of the lock table and the finished waits of the lock manager."""

    def __init__(self, shell: Shell, events: EventLog, stats: LockStats) -> None:
        self._shell = shell
        self._events = events
        self._stats = stats
        self.recorder = Recorder(shell)
        self.grants, self.wait_ns, self.timeouts = KeyTotals(), KeyTotals(), KeyTotals()
        """Grants count when they end."""
        self.refusals, self.failed_waits = KeyTotals(), KeyTotals()
        self.window_since_ns = self._current_since_ns = shell.elapsed_ns()
        self._revocations: dict[int, Cause] = {}
        self._second_ends_ns = 0
        self._expiries = 0

    def note_revocations(self, revocations: list[Revocation]) -> None:
        """Note the causes of ends that `file_ends` has yet to file."""
        for revocation in revocations:
            command = revocation.command
            self._revocations[command.change.expect] = Cause(command.who, command.why)

    def collect(self, table: LockTable, now_ns: int, *, leading: bool) -> None:
        """File everything that has happened since the previous call. Only a leader keeps totals."""
        if not leading or now_ns - self._current_since_ns >= WINDOW_NS:
            self.window_since_ns = self._current_since_ns if leading else now_ns
            self._current_since_ns = now_ns
            for totals in (self.grants, self.wait_ns, self.timeouts, self.refusals, self.failed_waits):
                totals.next_window()
        if self._expiries and now_ns >= self._second_ends_ns:
            if (skipped := self._expiries - EXPIRIES_PER_S) > 0:
                message = "More leases expired. `ticketing locks history` lists them."
                self._shell.log("info", "leases expired", message=message, count=skipped)
            self._expiries = 0
        if table.ended:
            self.file_ends(table, now_ns, leading=leading)
        if gave_up := self._stats.take_give_ups(now_ns):
            self.recorder.add_give_ups(gave_up, table.next_token)
        for totals, sums in (
            (self.wait_ns, self._stats.key_wait_ns),
            (self.timeouts, self._stats.key_timeouts),
            (self.refusals, self._stats.key_refusals),
            (self.failed_waits, self._stats.key_failed_waits),
        ):
            if sums:
                totals.add(sums)
                sums.clear()

    def leave(self, table: LockTable) -> None:
        """File the rest of a table that the node discards."""
        self.collect(table, self._shell.elapsed_ns(), leading=False)
        self.recorder.finish(table, current=False)

    def file_ends(self, table: LockTable, now_ns: int, *, leading: bool) -> None:
        """Empty the table's queue, which must have an end."""
        ended = list(table.ended)  # Compiled code reads a list faster.
        table.ended.clear()
        if leading:
            self.grants.count(_keys_of(ended))
        if len(ended) == table.ended.maxlen:
            self.recorder.mark_dropped()
        self.recorder.add(ended, self._revocations)
        for end in ended:
            if end.expired and end.held.token not in self._revocations:
                self._report_expiry(end, now_ns)
        self._revocations.clear()

    def _report_expiry(self, end: Ended, now_ns: int) -> None:
        held = end.held
        ended_ms = end.wall_ms or self._shell.wall_ns() // MS
        if not self._expiries:
            self._second_ends_ns = now_ns + SECOND
        self._expiries += 1
        if self._expiries <= EXPIRIES_PER_S:
            fields = {
                "key": held.keys[0].decode("utf-8", "replace"),
                "token": str(held.token),
                "name": held.name,
                "token_name": held.token_name or None,
                "held_ms": max(0, ended_ms - held.granted_wall_ms),
            }
            message = "A lease expired, because its holder neither released nor extended it."
            self._shell.log("info", "lease expired", message=message, **fields)
            self._events.add("lock", what="expired", **fields)


def _keys_of(ended: list[Ended]) -> list[bytes]:
    keys: list[bytes] = []
    for end in ended:
        if end.held.plain:  # This saves a call and a tuple for most grants.
            keys.append(end.held.key)
        else:
            keys += end.held.keys
    return keys
