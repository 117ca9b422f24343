"""Holds back an acquire that would be refused because of its own session's unanswered release."""

from __future__ import annotations

from itertools import islice
from typing import Final, NamedTuple

from ticketing.locks.manager.keystate import Waiter
from ticketing.locks.manager.wait_queue import WaitQueues
from ticketing.locks.table.index import HeldKeys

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
    """

    def __init__(self, held: HeldKeys, waiters: WaitQueues) -> None:
        self.acquires: dict[int, PostponedAcquire] = {}
        """By owner id, in arrival order."""
        self._held = held
        self._waiters = waiters
        self._readmitted: set[Waiter] = set()

    def add(self, waiter: Waiter, key: bytes, age_ns: int = 0, *, any_key: bool = False) -> bool:
        """Postpone an acquire if its session is releasing one of its keys, or `any_key`. Return whether it was."""
        releases = waiter.session.releases
        if not releases or waiter in self._readmitted:
            return False
        if waiter.owner_id in self.acquires or len(self.acquires) >= POSTPONED_MAX:
            return False
        tokens = set(islice(releases, RELEASES_MAX)) if any_key else set()
        for name in waiter.group.keys if waiter.group else (key,):
            if (held := self._held.get(name)) is not None and held.token in releases:
                tokens.add(held.token)
            elif name in self._held.semaphores:
                own = self._held.semaphores[name].permits.keys() & releases.keys()
                tokens.update(sorted(own)[-RELEASES_MAX:])
        if tokens:
            if not waiter.rank:
                self._waiters.assign_rank(waiter, age_ns)
            self.acquires[waiter.owner_id] = PostponedAcquire(waiter, key, age_ns, tokens)
        return bool(tokens)

    def take_ready(self) -> list[PostponedAcquire]:
        """Remove and return the acquires to admit again, in arrival order. None of them is postponed twice."""
        ready = [
            one for one in self.acquires.values() if one.waiter.session.releases.keys().isdisjoint(one.tokens)
        ]
        self._readmitted = {one.waiter for one in ready}
        for waiter in self._readmitted:
            del self.acquires[waiter.owner_id]
        return ready
