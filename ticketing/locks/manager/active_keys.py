"""The registry of active keys. A key that is merely held or free costs the lock manager nothing."""

from __future__ import annotations

from collections import OrderedDict

from ticketing.locks.manager.keystate import KeyState
from ticketing.locks.manager.session import ManagerSession
from ticketing.units import MS, SECOND

PAUSE_NS = 250 * MS
"""How long a key is not granted while older waiters may be on their way back."""
PAUSE_BACKOFF_NS = 10 * SECOND
"""How long a key does not pause again after nobody returned. Callers that give up would otherwise keep it paused."""


class ActiveKeys:
    """Creates, indexes and drops `KeyState` records. Other parts only read the public attributes."""

    def __init__(self) -> None:
        self.states: dict[bytes, KeyState] = {}
        self.free_count = 0
        """The number of states with `free` set."""
        self.deferred_ends: dict[KeyState, None] = OrderedDict()
        """Keys whose release, revocation or extension waits for budget, oldest first."""
        self.deferred_grants: dict[KeyState, None] = OrderedDict()
        """Free keys whose grant waits for budget or for the clock gate, oldest first."""
        self.paused: OrderedDict[bytes, int] = OrderedDict()
        """Names that are not granted for now because an older waiter may return, with the end of each pause."""
        self._backoff: OrderedDict[bytes, int] = OrderedDict()
        self._watchers: dict[ManagerSession, dict[KeyState, None]] = {}

    def activate(self, key: bytes, free: bool = False) -> KeyState:
        """Return the key's state, creating it if necessary."""
        state = self.states.get(key)
        if state is None:
            state = self.states[key] = KeyState(key, free)
            if free:
                self.free_count += 1
        return state

    def set_free(self, state: KeyState, free: bool) -> None:
        """Record whether the key has no holder."""
        self.free_count += free - state.free
        state.free = free

    def drop_if_idle(self, state: KeyState) -> bool:
        """Forget a key that has nothing pending, and return whether it was dropped."""
        if state.in_flight or state.first or state.try_waiter or state.backlog or state.undelivered:
            return False
        del self.states[state.key]
        self.free_count -= state.free
        if state.deferred_in is not None:
            self.defer(state, None)
        if state.watched is not None:
            self.watch(state, None)
        return True

    def defer(self, state: KeyState, queue: dict[KeyState, None] | None) -> None:
        """Move a key to `deferred_ends`, `deferred_grants` or neither. A key already there keeps its position."""
        if state.deferred_in is not queue:
            if state.deferred_in is not None:
                del state.deferred_in[state]
            if queue is not None:
                queue[state] = None
            state.deferred_in = queue

    def pause(self, key: bytes, until_ns: int) -> None:
        """Grant nothing on this name until then. Times must not decrease, and a running pause is never prolonged."""
        self.paused.setdefault(key, until_ns)

    def pause_for_renewal(self, key: bytes, now_ns: int) -> None:
        """Pause a name whose first waiter has timed out and may ask again."""
        if self._backoff.get(key, 0) <= now_ns:
            self.pause(key, now_ns + PAUSE_NS)

    def end_pauses(self, now_ns: int, limit: int) -> dict[KeyState, None]:
        """End up to `limit` pauses that are over, and return the keys to settle."""
        _pop_due(self._backoff, now_ns, limit)
        resumed: dict[KeyState, None] = {}
        for key, until_ns in _pop_due(self.paused, now_ns, limit):
            if state := self.states.get(key):
                resumed[state] = None
                if state.first is not None and state.first.read_ns < until_ns - PAUSE_NS:
                    self._backoff[key] = now_ns + PAUSE_BACKOFF_NS
        return resumed

    def watch(self, state: KeyState, session: ManagerSession | None) -> None:
        """Have `pop_watchers(session)` return this key. A key watches at most one session."""
        previous, state.watched = state.watched, session
        if previous is not None and previous is not session:
            del self._watchers[previous][state]
            if not self._watchers[previous]:
                del self._watchers[previous]
        if session is not None:
            self._watchers.setdefault(session, {})[state] = None

    def pop_watchers(self, session: ManagerSession) -> dict[KeyState, None]:
        """Return the keys that watch `session`, and end their watch."""
        states = self._watchers.pop(session, {})
        for state in states:
            state.watched = None
        return states


def _pop_due(deadlines: OrderedDict[bytes, int], now_ns: int, limit: int) -> list[tuple[bytes, int]]:
    due: list[tuple[bytes, int]] = []
    while deadlines and len(due) < limit and next(iter(deadlines.values())) <= now_ns:
        due.append(deadlines.popitem(last=False))
    return due
