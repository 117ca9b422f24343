"""Holds back an acquire that would be refused because of its own session's unanswered release.

For example, a client sends a release and at once a try-acquire of the same key. The leader reads both before the
release is applied. "Not free" would blame the client's own grant, so the acquire is admitted again after the release.
"""

from itertools import islice
from typing import Final, NamedTuple

from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import Waiter
from ticketing.server.locks.table.index import HeldKeys

POSTPONED_MAX: Final = 1_024
"""Further acquires are refused at once."""
RELEASES_MAX: Final = 64
"""The most releases that one acquire waits for."""


class PostponedAcquire(NamedTuple):
    """The arguments of `Admission.admit`, and the fencing tokens whose releases must be answered first."""

    waiter: Waiter
    key: bytes
    age_ns: int
    tokens: set[int]


class Postponed:
    """A client may send its next acquire without waiting for a release's reply. The release must then count as done.

    Most such acquires are granted behind the release, and never come here. This covers the rest, such as a release
    that waits for an extension in flight, or a name that changes from a lock to a semaphore.

    Invariant: no later request overtakes a postponed acquire that waits. It is postponed too, or refused.
    """

    def __init__(self, held: HeldKeys, waiters: WaitQueues) -> None:
        self.acquires: dict[int, PostponedAcquire] = {}
        """By owner id, in arrival order."""
        self.reserved: dict[bytes, int] = {}
        """The keys of the postponed acquires that wait, each with the lowest rank among them."""
        self._held = held
        self._waiters = waiters
        self._readmitted: set[Waiter] = set()

    def add(self, waiter: Waiter, key: bytes, age_ns: int = 0, *, any_key: bool = False) -> bool:
        """Postpone an acquire if its session is releasing one of its keys, or `any_key`. Return whether it was."""
        if not waiter.session.releases or waiter in self._readmitted:
            return False
        tokens = self._releases_of(waiter, key, any_key)
        return bool(tokens) and self._store(PostponedAcquire(waiter, key, age_ns, tokens))

    def would_overtake(self, waiter: Waiter, key: bytes, age_ns: int) -> bool:
        """Return whether an earlier request for one of an acquire's keys is postponed."""
        if waiter in self._readmitted or not any(name in self.reserved for name in _keys_of(waiter, key)):
            return False
        if not waiter.rank:
            self._waiters.ranks.assign(waiter, age_ns)
        return self._is_behind(waiter, key)

    def add_behind(self, waiter: Waiter, key: bytes, age_ns: int) -> bool:
        """Postpone an acquire that would overtake, and return whether it fitted."""
        # It cannot be postponed again, so it also waits for its own session's releases.
        return self._store(PostponedAcquire(waiter, key, age_ns, self._releases_of(waiter, key, True)))

    def take_ready(self) -> list[PostponedAcquire]:
        """Remove and return the acquires to admit again, in rank order. None of them is postponed twice."""
        ready = []
        self.reserved.clear()
        for one in sorted(self.acquires.values(), key=lambda one: one.waiter.rank):
            released = one.waiter.session.releases.keys().isdisjoint(one.tokens)
            if released and not self._is_behind(one.waiter, one.key):
                ready.append(self.acquires.pop(one.waiter.owner_id))
            else:
                self._reserve(one.waiter, one.key)
        self._readmitted = {one.waiter for one in ready}
        return ready

    def cancel(self, owner_id: int) -> PostponedAcquire | None:
        """Remove and return an owner's acquire. Those behind it go on when the cancel is applied."""
        one = self.acquires.pop(owner_id, None)
        if not self.acquires:
            self.reserved.clear()
        return one

    def _releases_of(self, waiter: Waiter, key: bytes, any_key: bool) -> set[int]:
        releases = waiter.session.releases
        tokens = set(islice(releases, RELEASES_MAX)) if any_key else set()
        for name in _keys_of(waiter, key):
            if (held := self._held.get(name)) is not None and held.token in releases:
                tokens.add(held.token)
            elif name in self._held.semaphores:
                own = self._held.semaphores[name].permits.keys() & releases.keys()
                tokens.update(sorted(own)[-RELEASES_MAX:])
        return tokens

    def _store(self, one: PostponedAcquire) -> bool:
        waiter = one.waiter
        if waiter.owner_id in self.acquires or len(self.acquires) >= POSTPONED_MAX:
            return False
        if not waiter.rank:
            self._waiters.ranks.assign(waiter, one.age_ns)
        self.acquires[waiter.owner_id] = one
        self._reserve(waiter, one.key)
        return True

    def _reserve(self, waiter: Waiter, key: bytes) -> None:
        if waiter.wait_ms:
            for name in _keys_of(waiter, key):
                self.reserved[name] = min(self.reserved.get(name, waiter.rank), waiter.rank)

    def _is_behind(self, waiter: Waiter, key: bytes) -> bool:
        return any(self.reserved.get(name, waiter.rank) < waiter.rank for name in _keys_of(waiter, key))


def _keys_of(waiter: Waiter, key: bytes) -> tuple[bytes, ...]:
    return waiter.group.keys if waiter.group else (key,)
