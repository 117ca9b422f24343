"""Keeps a lost client from costing one lease for each of its waiters. See design/scheduling.md#lost-clients.

Two facts decide what happens to a waiter: whether its key *doubts* its session, and the session's `liveness`.
A key doubts the sessions that have sent nothing since shortly before its last expiry or revocation.

    The key doubts it   Its liveness   When the waiter's turn comes
    no                  any            It is granted the key.
    yes                 ANSWERING      The key stays free, and the session becomes PROBED.
    yes                 PROBED         The key stays free until the session answers or becomes SILENT.
    yes                 SILENT         It is *skipped*: it moves behind all other waiters.

For example, worker A freezes while it holds a key. Its waiters A1 and A2 are queued before B1, of a healthy client.

    0.0 s  A's lease expires. It is A1's turn, so the leader probes every session in the queue. B answers.
    0.5 s  A is SILENT. A1 and A2 are skipped, and B1 is granted the key.
    0.6 s  B1 releases the key. It stays free, so that a newcomer would not have to wait for another of A's leases.
    5.0 s  A1's wait ends. A may only be paused and nobody else wants the key, so A1 gets it as a *last chance*.
    7.0 s  A2's wait ends, and it times out. If A had sent anything meanwhile, A2 would have been restored.

Invariants:

1. A key goes to no session that it doubts, except to a waiter that `has_last_chance`. UNCHECKABLE ones are not doubted.
2. A waiter is skipped only on such a key, and only once its session is SILENT.
3. A skipped waiter stays queued and gets no reply. Its session's next input restores its exact rank.
4. Nothing here ends a grant, so no mistake can affect safety.
"""

from collections import OrderedDict
from itertools import islice
from typing import Final

from ticketing.common.units import MS, SECOND
from ticketing.protocol.fields import SHARED
from ticketing.server.locks.manager.granting.liveness import TICK_NS, Liveness
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import ActiveKey, Waiter
from ticketing.server.locks.manager.session import UNCHECKABLE, ManagerSession
from ticketing.server.locks.manager.stats import LockStats
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.locks.table.table import LockTable

RECENT_NS: Final = 400 * MS
"""Input from this long before an expiry counts. With the time for an answer, it must stay below guarantee 5's 1 s."""
AHEAD_NS: Final = 800 * MS
"""The next waiters are probed this long before an expiry. A short hold of the shortest lease never gets that far."""
AHEAD_LEASES_MAX: Final = 1_000
"""Bounds the work of one tick. The waiters for further leases are probed at the expiry."""
AHEAD_WAITERS: Final = 4
"""The waiters probed for each of those leases, and one more for each further permit that it frees."""
AHEAD_READERS: Final = 64
"""The same if a reader is next, because readers are granted together. No lease gets more."""
LAST_CHANCE_VISITS: Final = 64
"""Bounds the searches of a queue that a last chance needs."""
VISITS_PER_SLICE = 2_000
RESTORES_PER_SLICE = 1_024
"""Both count a key set once for each of its keys."""


class LostClients:
    """Decides which waiters must show life, skips the silent ones, and restores those that return."""

    def __init__(
        self, table: LockTable, keys: ActiveKeys, waiters: WaitQueues, liveness: Liveness, stats: LockStats
    ) -> None:
        self.in_doubt = keys.in_doubt
        self.doubts = keys.doubts
        self._table = table
        self._keys = keys
        self._states = keys.states
        self._waiters = waiters
        self._liveness = liveness
        self._stats = stats
        self._unchecked: OrderedDict[ActiveKey, None] = OrderedDict()
        """The keys whose whole queue is about to be checked."""
        self._returning: OrderedDict[ManagerSession, None] = OrderedDict()
        self._restores_left = RESTORES_PER_SLICE
        self._look_ahead_ns = 0

    def holder_lost(self, held: LockRecord, now_ns: int) -> None:
        """Require a sign of life from everybody who waits for the keys of a grant that expires or is revoked."""
        for key in held.keys:
            if (state := self._states.get(key)) is not None and state.first is not None:
                self._keys.doubt(state).since_ns = now_ns - RECENT_NS

    def holds_back(self, waiter: Waiter, state: ActiveKey, now_ns: int) -> bool:
        """Return whether a waiter must answer before it is granted this key. If so, start the check."""
        if not self.doubts(state, waiter.session):
            return False
        self._liveness.check(waiter.session, now_ns, state)
        self._doubt_on_all_keys(waiter, state, now_ns)
        return True

    def skip(self, waiter: Waiter, state: ActiveKey, now_ns: int) -> None:
        """Move a request behind all other waiters, on each of its keys."""
        self._doubt_on_all_keys(waiter, state, now_ns)
        if waiter.session not in self._waiters.skipped.by_session:
            self._stats.silent_clients.append((waiter.session, state.key))
        self._stats.counters["skipped"] += 1
        self._waiters.skipped.skip(waiter)

    def is_doubted(self, waiter: Waiter) -> bool:
        """Return whether any key of a request needs a sign of life from its client."""
        return any(each.state and self.doubts(each.state, waiter.session) for each in waiter.entries)

    def has_last_chance(self, waiter: Waiter, state: ActiveKey, now_ns: int, *, sharing: bool) -> bool:
        """Return whether a doubted waiter may have this key as its wait ends. Its client may only be paused.

        A key gives one such chance. Readers and permits that would be `sharing` the key can join it during its lease.
        """
        if state.first is not waiter or state.try_waiter is not None:
            return False
        if self._chance_used(waiter, state) and not (
            sharing and now_ns < self.in_doubt[state].shared_until_ns
        ):
            return False
        return self._has_no_rival(waiter)

    def _has_no_rival(self, waiter: Waiter) -> bool:
        """Return whether everybody behind a waiter is skipped, or belongs to the same session."""
        other = waiter.behind
        for _ in range(LAST_CHANCE_VISITS):
            if other is None or self._waiters.skipped.includes(other):
                return True
            if other.session is not waiter.session:
                break
            other = other.behind
        return False

    def use_last_chance(self, waiter: Waiter, state: ActiveKey, now_ns: int) -> None:
        """Record the grant on the key, not on the session, because a lost worker can have a session per thread."""
        if not self._chance_used(waiter, state):
            doubt = self._keys.doubt(state)
            doubt.granted_ns, doubt.granted_to = now_ns, waiter.session
            doubt.shared_until_ns = now_ns + waiter.lease * SECOND

    def _chance_used(self, waiter: Waiter, state: ActiveKey) -> bool:
        """Return whether the key gave a last chance, and has since heard from neither its taker nor this waiter."""
        doubt = self.in_doubt.get(state)
        heard_ns = waiter.session.heard_ns
        return doubt is not None and max(heard_ns, doubt.granted_to.heard_ns) < doubt.granted_ns

    def answered(self, session: ManagerSession) -> None:
        """Handle input from a session that owes an answer, before its requests."""
        self._liveness.end_check(session)
        if session in self._waiters.skipped.by_session:
            self._returning[session] = None
            self._restore()

    def next_due_ns(self) -> int:
        """Return when to call `run_due`, provided that any request waits."""
        if self._unchecked or self._waiters.lists.cursor is not None or self._returning:
            return 0
        due_ns = self._liveness.next_due_ns
        if self._table.held.count:
            return min(due_ns, max(self._look_ahead_ns, self._table.due_floor_ns - AHEAD_NS))
        return due_ns

    def run_due(self, now_ns: int) -> None:
        """Run one slice of each kind of work."""
        self._restores_left = RESTORES_PER_SLICE
        self._restore()
        self._liveness.run_due(now_ns)
        self._check_queues(now_ns)
        if self._waiters.count and now_ns >= max(self._look_ahead_ns, self._table.due_floor_ns - AHEAD_NS):
            self._look_ahead_ns = now_ns + TICK_NS
            self._probe_ahead(now_ns)

    def _doubt_on_all_keys(self, waiter: Waiter, doubting: ActiveKey, now_ns: int) -> None:
        """Have each queue of a request checked. A lost key set has blocked its other keys for the lease too."""
        since_ns = self.in_doubt[doubting].since_ns
        for entry in waiter.entries:
            state = entry.state
            assert state is not None
            doubt = self._keys.doubt(state)
            if doubt.since_ns < since_ns:
                doubt.since_ns = since_ns
                self._waiters.unblocked[state] = None
            if doubt.checked_ns < doubt.since_ns:
                doubt.checked_ns = now_ns
                self._unchecked[state] = None

    def _check_queues(self, now_ns: int) -> None:
        """Check a queue's sessions without awaiting any answer, so that ten lost clients take no longer than one."""
        lists, visits = self._waiters.lists, 0
        while visits < VISITS_PER_SLICE:
            waiter = lists.cursor
            if waiter is None:
                if not self._unchecked:
                    break
                lists.cursor = self._unchecked.popitem(last=False)[0].first
                visits += 1
                continue
            lists.cursor, state = waiter.behind, waiter.state
            assert state is not None
            visits += waiter.key_count
            if waiter.session.liveness != UNCHECKABLE:
                self._liveness.check(waiter.session, now_ns)
                if waiter.group is not None and self.doubts(state, waiter.session):
                    self._doubt_on_all_keys(waiter, state, now_ns)

    def _probe_ahead(self, now_ns: int) -> None:
        """Probe the next waiters for the leases that expire soon, so that the hand-over needs no round trip."""
        # Several permits of one key can expire together. Each continues in the queue where the last one stopped.
        unprobed: dict[bytes, Waiter | None] = {}
        for held in self._table.overdue(now_ns + AHEAD_NS, AHEAD_LEASES_MAX):
            count = min(AHEAD_WAITERS + held.weight - 1, AHEAD_READERS)
            for key in held.keys:
                waiter = unprobed.get(key, self._states[key].first) if key in self._states else None
                for _ in range(AHEAD_READERS if waiter and waiter.limit == SHARED else count):
                    if waiter is None:
                        break
                    if waiter.session.liveness != UNCHECKABLE:
                        self._liveness.to_probe.append(waiter.session)
                    unprobed[key] = waiter = waiter.behind

    def _restore(self) -> None:
        while self._returning and self._restores_left > 0:
            session = next(iter(self._returning))
            for waiter in list(
                islice(self._waiters.skipped.by_session.get(session, ()), self._restores_left)
            ):
                if self._restores_left <= 0:
                    break
                self._restores_left -= waiter.key_count
                self._stats.counters["restored"] += 1
                self._waiters.skipped.restore(waiter)
            if session not in self._waiters.skipped.by_session:
                del self._returning[session]
