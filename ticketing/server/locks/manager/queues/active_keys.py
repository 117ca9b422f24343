"""The registry of active keys. A key that is merely held or free costs the lock manager nothing."""

from collections import OrderedDict

from ticketing.server.locks.manager.controls import ControlIndex
from ticketing.server.locks.manager.records import ActiveKey
from ticketing.server.locks.manager.session import NO_SESSION, UNCHECKABLE, ManagerSession


class Doubt:
    """A grant of a key has expired or was revoked, so some of its waiters may be lost too. See `lost_clients`."""

    __slots__ = ("checked_ns", "granted_ns", "granted_to", "shared_until_ns", "since_ns")

    def __init__(self) -> None:
        self.since_ns = 0
        """The key goes only to sessions that were heard from since this time."""
        self.checked_ns = 0
        """When the last check of its whole queue began."""
        self.granted_ns = 0
        """When the key last went to a session that had not answered, or 0."""
        self.granted_to = NO_SESSION
        self.shared_until_ns = 0
        """When the lease of that grant expires. Until then, further readers or permits may join it."""


class ActiveKeys:
    """Creates, indexes and drops `ActiveKey` records. Other parts only read the public attributes."""

    def __init__(self) -> None:
        self.states: dict[bytes, ActiveKey] = {}
        self.controls = ControlIndex()
        self.free_count = 0
        """The number of states with `free` set."""
        self.deferred_ends: dict[ActiveKey, None] = OrderedDict()
        """Keys whose release, revocation or extension waits for budget, oldest first."""
        self.deferred_grants: dict[ActiveKey, None] = OrderedDict()
        """Free keys whose grant waits for budget or for the clock gate, oldest first."""
        self.in_doubt: dict[ActiveKey, Doubt] = {}
        """Few keys have one, so it is not a field of `ActiveKey`."""
        self._watchers: dict[ManagerSession, dict[ActiveKey, None]] = {}

    def activate(self, key: bytes, free: bool = False) -> ActiveKey:
        """Return the key's state, creating it if necessary."""
        return self.states.get(key) or self.add(key, free)

    def add(self, key: bytes, free: bool) -> ActiveKey:
        """Create the state of a key that is known to have none."""
        state = self.states[key] = ActiveKey(key, free)
        if free:
            self.free_count += 1
        return state

    def set_free(self, state: ActiveKey, free: bool) -> None:
        """Record whether the key has no holder."""
        self.free_count += free - state.free
        state.free = free

    def drop_if_idle(self, state: ActiveKey) -> bool:
        """Forget a key that has nothing pending, and return whether it was dropped."""
        if state.in_flight or state.first or state.try_waiter or state.backlog or state.undelivered:
            return False
        del self.states[state.key]
        self.free_count -= state.free
        if state.deferred_in is not None:
            self.defer(state, None)
        if state.watched is not None:
            self.watch(state, None)
        if self.in_doubt:
            self.in_doubt.pop(state, None)
        return True

    def doubt(self, state: ActiveKey) -> Doubt:
        """Return the key's doubt, creating it if necessary."""
        if state not in self.in_doubt:
            self.in_doubt[state] = Doubt()
        return self.in_doubt[state]

    def doubts(self, state: ActiveKey, session: ManagerSession) -> bool:
        """Return whether a session must show life before it is granted this key."""
        doubt = self.in_doubt.get(state)
        return doubt is not None and session.heard_ns < doubt.since_ns and session.liveness != UNCHECKABLE

    def defer(self, state: ActiveKey, queue: dict[ActiveKey, None] | None) -> None:
        """Move a key to `deferred_ends`, `deferred_grants` or neither. A key already there keeps its position."""
        if state.deferred_in is not queue:
            if state.deferred_in is not None:
                del state.deferred_in[state]
            if queue is not None:
                queue[state] = None
            state.deferred_in = queue

    def watch(self, state: ActiveKey, session: ManagerSession | None) -> None:
        """Have `pop_watchers(session)` return this key. A key watches at most one session."""
        previous, state.watched = state.watched, session
        if previous is not None and previous is not session:
            del self._watchers[previous][state]
            if not self._watchers[previous]:
                del self._watchers[previous]
        if session is not None:
            self._watchers.setdefault(session, {})[state] = None

    def pop_watchers(self, session: ManagerSession) -> dict[ActiveKey, None]:
        """Return the keys that watch `session`, and end their watch."""
        states = self._watchers.pop(session, {})
        for state in states:
            state.watched = None
        return states
