"""Waiting acquires, indexed by key, session, deadline and owner.

The indexes by key and deadline are intrusive linked lists, so a waiter leaves from any position in constant time.
Removal clears its links, which lets reference counting free it without the cycle collector.
"""

from collections import OrderedDict
from collections.abc import Callable
from itertools import islice

from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.queues.deadlines import Deadlines
from ticketing.server.locks.manager.queues.key_lists import KeyLists
from ticketing.server.locks.manager.queues.nested import NestedIndex
from ticketing.server.locks.manager.queues.ranks import Ranks
from ticketing.server.locks.manager.queues.skipped import SKIPPED_RANK, SkippedWaiters
from ticketing.server.locks.manager.records import ActiveKey, Group, Waiter
from ticketing.server.locks.manager.session import PROBED, ManagerSession

_SCAN_MAX = 10_000
"""A metrics scrape looks at no more waiters than this, so that it cannot stall the leader."""

OWNER_SEARCH_MAX = 64
"""Bounds the work of `find`. An owner identifies one request, so only a faulty client has more than two waiting."""


class WaitQueues:
    """All waiting acquires. Other parts only read the public attributes.

    Invariant: `count` equals the sum of the sessions' counts. A key set counts once, but is in several queues.
    """

    def __init__(self) -> None:
        self.count = 0
        self.deadlines = Deadlines()
        self.copies = 0
        """The queue positions of key sets beyond their first. They count towards the limit on all waiters."""
        self.by_owner: dict[int, Waiter | dict[Waiter, None]] = {}
        """In arrival order, and usually one waiter per owner id. Several are kept in a dict, in arrival order."""
        self.by_token_name: dict[str, int] = {}
        """The number of waiting requests of each named client token."""
        self.try_keys: OrderedDict[ActiveKey, None] = OrderedDict()
        """The keys that have a `try_waiter`."""
        self.unblocked: OrderedDict[ActiveKey, None] = OrderedDict()
        """Keys for the manager to settle in its next slice, such as those that a waiting set or permit has left."""
        self.ranks = Ranks()
        self.lists = KeyLists()
        self.nested = NestedIndex()
        self.skipped = SkippedWaiters(self.lists, self.unblocked)
        self._sessions: dict[ManagerSession, dict[Waiter, None]] = {}
        self._continued: dict[Waiter, None] = {}
        """The requests whose call began before they arrived. Only these can be older than their arrival order says."""

    # --- adding and removing

    def add(self, state: ActiveKey, waiter: Waiter, age_ns: int = 0) -> None:
        """Queue a request whose call began `age_ns` before it arrived. See `ranks` for the position that it gets."""
        if not waiter.rank:  # A request that was postponed has its rank already.
            self.ranks.assign(waiter, age_ns)
            alone = not (state.first or state.grantee or state.try_waiter)
            if alone and waiter.wait_ms and not (age_ns or waiter.group):
                waiter.rank = 0  # It needs none until another request competes, and a rank takes memory.
        self._index(state, waiter)
        if age_ns:  # Only a call that began earlier can have had another request in this queue.
            self.nested.restore_rounds(state, waiter)

    def put_back(self, state: ActiveKey, waiter: Waiter) -> None:
        """Return a waiter whose grant failed to the position that it had."""
        waiter.ensure_rank()
        self._index(state, waiter)

    def _index(self, state: ActiveKey, waiter: Waiter) -> None:
        waiter.state = state
        if waiter.wait_ms or waiter.group:
            self.lists.link(state, waiter)
        else:
            assert state.try_waiter is None, state
            state.try_waiter = waiter
            self.try_keys[state] = None
        if waiter.wait_ms:
            self.deadlines.add(waiter)
        if waiter.session in self._sessions:
            self._sessions[waiter.session][waiter] = None
        else:
            self._sessions[waiter.session] = {waiter: None}
        others = self.by_owner.setdefault(waiter.owner_id, waiter)
        if others is not waiter:
            if isinstance(others, Waiter):
                others = self.by_owner[waiter.owner_id] = {others: None}
            others[waiter] = None
        if waiter.holds:
            self.nested.add(state, waiter, waiter.holds)
        if waiter.began_ns != waiter.read_ns:
            self._continued[waiter] = None
        self.count += 1
        if name := waiter.session.rights.name:
            add_count(self.by_token_name, name, 1)

    def add_group(self, states: list[ActiveKey], waiter: Waiter, group: Group, age_ns: int) -> None:
        """Queue a request on all of its keys with one rank, so that any two requests are ordered alike everywhere."""
        waiter.group, group.waiters = group, [waiter]
        self.add(states[0], waiter, age_ns)
        for state in states[1:]:
            copy = Waiter(
                waiter.session, waiter.op, waiter.wait_ms, waiter.lease, waiter.owner, waiter.read_ns
            )
            copy.state, copy.group, copy.rank, copy.first_us = state, group, waiter.rank, waiter.first_us
            copy.began_ns, copy.note = waiter.began_ns, waiter.note
            group.waiters.append(copy)
            self.lists.link(state, copy)
            if waiter.holds:
                add_count(self.nested.count_on, state, 1)
        self.copies += len(states) - 1

    def _unlink_copies(self, group: Group) -> Waiter:
        """Take a request out of the queues of all keys but its first, and return its waiter there."""
        waiters, group.waiters = group.waiters, []
        for waiter in waiters:
            assert waiter.state is not None
            if not waiter.state.in_flight:
                self.unblocked[waiter.state] = None
            if waiter is not waiters[0]:
                self.lists.unlink(waiter.state, waiter)
                if waiters[0].holds:
                    add_count(self.nested.count_on, waiter.state, -1)
                waiter.state = None
        self.copies -= len(waiters) - 1
        return waiters[0]

    def remove(self, waiter: Waiter) -> ActiveKey:
        """Remove a waiter from all indexes, and return the state of its first key."""
        skipped = waiter.session in self.skipped.by_session and self.skipped.includes(waiter)
        if skipped:
            self.skipped.forget(waiter.entries[0])
        if waiter.group is not None:
            waiter = self._unlink_copies(waiter.group)
        state = waiter.state
        assert state is not None, "the waiter is not queued"
        waiter.state = None
        if waiter.wait_ms or waiter.group:
            self.lists.unlink(state, waiter)
        else:
            state.try_waiter = None
            del self.try_keys[state]
        if skipped:
            waiter.rank -= SKIPPED_RANK  # `put_back` needs the original.
        first = state.first
        if (
            not state.in_flight
            and state.free
            and first is not None
            and (first.group or waiter.session.liveness >= PROBED)
        ):
            # A writer may have been all that stopped the readers behind it, or a doubted client a lock.
            self.unblocked[state] = None
        if waiter.holds:
            self.nested.remove(state, waiter, waiter.holds)
        if waiter in self.nested.passed:
            self.nested.save_rounds(state, waiter)
        if waiter.wait_ms:
            self.deadlines.remove(waiter)
        own = self._sessions[waiter.session]
        del own[waiter]
        if not own:
            del self._sessions[waiter.session]
        others = self.by_owner.pop(waiter.owner_id)
        if others is not waiter and isinstance(others, dict):
            del others[waiter]
            self.by_owner[waiter.owner_id] = others if len(others) > 1 else next(iter(others))
        if self._continued:
            self._continued.pop(waiter, None)
        self.count -= 1
        if name := waiter.session.rights.name:
            add_count(self.by_token_name, name, -1)
        return state

    # --- lookups; each returned list is a copy, so the caller may remove its waiters

    def oldest_began_ns(self, now_ns: int, counts: Callable[[Waiter], bool]) -> int:
        """Return when the oldest queued call that `counts` began, or else `now_ns`."""
        oldest_ns = now_ns
        for waiter in islice(self._continued, _SCAN_MAX):
            if waiter.began_ns < oldest_ns and counts(waiter):
                oldest_ns = waiter.began_ns
        for owner_id in islice(self.by_owner, _SCAN_MAX):
            waiter = self.of_owner(owner_id, 1)[0]
            if counts(waiter):
                return min(oldest_ns, waiter.began_ns)
        return oldest_ns

    def over_quota(self, session: ManagerSession, further: int) -> bool:
        """Return whether the session's token would exceed `max_waiting` with `further` more waiters."""
        quota = session.rights.max_waiting
        return quota is not None and self.by_token_name.get(session.rights.name, 0) + further > quota

    def count_of_session(self, session: ManagerSession) -> int:
        """Return the number of waiters of a session."""
        return len(self._sessions.get(session, ()))

    def most_of_one_session(self) -> int:
        """Return the largest number of waiters that any session has."""
        return max(map(len, self._sessions.values()), default=0)

    def of_session(self, session: ManagerSession, limit: int) -> list[Waiter]:
        """Return the first `limit` waiters of a session."""
        return list(islice(self._sessions.get(session, ()), limit))

    def some(self, limit: int) -> list[Waiter]:
        """Return up to `limit` waiters, session by session."""
        found: list[Waiter] = []
        for session in islice(self._sessions, limit):
            found += self.of_session(session, limit - len(found))
        return found

    def of_owner(self, owner_id: int, limit: int) -> list[Waiter]:
        """Return the first `limit` waiters of an owner, on any key."""
        others = self.by_owner.get(owner_id, {})
        return list(islice(others if isinstance(others, dict) else (others,), limit))

    def newest_of_owner(self, owner_id: int) -> Waiter | None:
        """Return the most recent waiter of an owner."""
        others = self.by_owner.get(owner_id)
        return next(reversed(others)) if isinstance(others, dict) else others

    def find(self, state: ActiveKey, owner_id: int, now_ns: int, lease: int) -> Waiter | None:
        """Return the owner's first live single-key waiter that asks for this `lease`."""
        for waiter in self.of_owner(owner_id, OWNER_SEARCH_MAX):
            live = not waiter.session.ended and waiter.due_ns > now_ns
            if live and waiter.group is None and waiter.state is state and waiter.lease == lease:
                return waiter
        return None

    def next_try_key(self) -> ActiveKey:
        """Return one of `try_keys`, in round-robin order."""
        state = next(iter(self.try_keys))
        self.try_keys.move_to_end(state)
        return state
