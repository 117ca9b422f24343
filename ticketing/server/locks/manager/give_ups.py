"""Collects the calls that queued and then timed out or were cancelled, or that a quota refused, for the history.

A call that waits longer than 255 s is a series of requests, so the timeout of a longest request need not end it. Such
a request has *lapsed*. Its call has timed out only if no further request follows.

Invariants: a call counts once, and the rows of one second are bounded however many calls give up.
"""

from collections import deque
from typing import Final

from ticketing.common.units import SECOND
from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.records import Waiter
from ticketing.server.locks.token_names import holder_label

ROWS_PER_S: Final = 200
"""This many calls a second get a row each. As many further rows count the rest by key and client token."""
RENEWAL_NS: Final = 10 * SECOND
"""How long a lapsed call has to send its next request. A client needs one round trip, unless it stalls."""
LAPSED_PER_SLICE: Final = 2_000

_Kind = tuple[tuple[bytes, ...], str, int, bool, int]
"""What the calls of one row share: keys, token name, limit, whether they were cancelled, and weight."""


class EndedCalls:
    """One call without a grant, or several alike. `ended_ns` is the latest end, and `waited_ns` the sum of waits."""

    __slots__ = ("calls", "cancelled", "ended_ns", "keys", "label", "limit", "refused", "waited_ns", "weight")

    def __init__(
        self, keys: tuple[bytes, ...], label: str, limit: int, cancelled: bool, weight: int, refused: bool
    ) -> None:
        self.keys = keys
        self.label = label
        self.limit = limit
        self.weight = weight
        self.cancelled = cancelled
        self.refused = refused
        self.calls = self.waited_ns = self.ended_ns = 0


class _Rows:
    """A bounded number of rows for each second."""

    def __init__(self, *, refused: bool) -> None:
        self._refused = refused
        self._rows: list[EndedCalls] = []
        self._bulk: dict[_Kind, EndedCalls] = {}
        self._singles_left = ROWS_PER_S
        self._second_ends_ns = 0

    def add(self, waiter: Waiter, key: bytes, ended_ns: int, *, cancelled: bool) -> None:
        """Count a call."""
        group, session = waiter.group, waiter.session
        keys = (key,) if group is None else group.keys
        limit = 0 if group is not None and group.needs_pool else waiter.limit  # That one is a placeholder.
        if self._singles_left:
            self._singles_left -= 1
            label = holder_label(session.name, session.rights.name, waiter.note)
            row = EndedCalls(keys, label, limit, cancelled, waiter.weight, self._refused)
            self._rows.append(row)
        else:
            row = self._bulk_row((keys, session.rights.name, limit, cancelled, waiter.weight))
        row.ended_ns = max(row.ended_ns, ended_ns) if row.calls else ended_ns
        row.calls += 1
        row.waited_ns += max(0, ended_ns - waiter.began_ns)

    def _bulk_row(self, kind: _Kind) -> EndedCalls:
        if kind not in self._bulk and len(self._bulk) >= ROWS_PER_S:
            kind = ((), "", 0, kind[3], 1)
        row = self._bulk.get(kind)
        if row is None:
            keys, token_name, limit, cancelled, weight = kind
            label = holder_label("", token_name)
            row = self._bulk[kind] = EndedCalls(keys, label, limit, cancelled, weight, self._refused)
        return row

    def take(self, now_ns: int) -> list[EndedCalls]:
        """Remove and return the finished rows. A row of several calls is finished when its second ends."""
        rows, self._rows = self._rows, []
        if now_ns >= self._second_ends_ns:
            rows += self._bulk.values()
            self._bulk.clear()
            self._singles_left, self._second_ends_ns = ROWS_PER_S, now_ns + SECOND
        return rows


class GiveUps:
    """The node's housekeeping empties this with `take`."""

    def __init__(self) -> None:
        self._gave_up = _Rows(refused=False)
        self._refused = _Rows(refused=True)
        """These have their own bound, because a retry loop can cause thousands a second."""
        self._lapsed: deque[tuple[Waiter, bytes]] = deque()
        """In the order of their timeouts. Each has queued for 255 s, so the limit on waiters bounds them."""
        self._unrenewed: dict[tuple[int, bytes], int] = {}
        """Their number by `first_us` and key, less the renewals. Calls can begin in the same microsecond."""

    def add(self, waiter: Waiter, key: bytes, ended_ns: int, *, cancelled: bool) -> None:
        """Count a call that has left the queue for good."""
        self._gave_up.add(waiter, key, ended_ns, cancelled=cancelled)

    def add_refused(self, waiter: Waiter, key: bytes) -> None:
        """Count a call that a quota has refused, at the time of its latest request."""
        self._refused.add(waiter, key, waiter.read_ns, cancelled=False)

    def take(self, now_ns: int) -> list[EndedCalls]:
        """Remove and return the finished rows."""
        return self._gave_up.take(now_ns) + self._refused.take(now_ns)

    # --- calls of more than one request; `key` is always the call's first key

    def lapse(self, waiter: Waiter, key: bytes) -> None:
        """Await the next request of a call whose longest request has timed out."""
        self._lapsed.append((waiter, key))
        add_count(self._unrenewed, (waiter.first_us, key), 1)

    def renew(self, first_us: int, key: bytes) -> None:
        """Note a request that continues a call, which may have lapsed."""
        if self._unrenewed and (first_us, key) in self._unrenewed:
            add_count(self._unrenewed, (first_us, key), -1)

    def pop_unrenewed(self, now_ns: int) -> list[tuple[Waiter, bytes]]:
        """Remove and return some of the lapsed calls that have not asked again in time."""
        found = []
        for _ in range(min(len(self._lapsed), LAPSED_PER_SLICE)):
            waiter, key = self._lapsed[0]
            if now_ns < waiter.due_ns + RENEWAL_NS:
                break
            self._lapsed.popleft()
            if (waiter.first_us, key) in self._unrenewed:
                add_count(self._unrenewed, (waiter.first_us, key), -1)
                found.append((waiter, key))
        return found

    def forget_lapsed(self) -> None:
        """Stop awaiting requests, because they now go to another leader."""
        self._lapsed.clear()
        self._unrenewed.clear()
