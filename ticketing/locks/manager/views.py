"""Read-only views of the wait queues for the admin API."""

from __future__ import annotations

from itertools import islice
from typing import NamedTuple

from ticketing.locks.manager.keystate import KeyState, Waiter
from ticketing.locks.manager.wait_queue import WaitQueues
from ticketing.locks.token_names import owner_id_of

EXAMINED_MAX = 2_000


class WaiterView(NamedTuple):
    """A queued acquire. `since_ns` is its arrival and `due_ns` the end of its wait, in elapsed time."""

    owner: int
    name: str
    source: str
    since_ns: int
    due_ns: int
    lease: int
    keys: tuple[bytes, ...]
    """All keys of a requested key set, otherwise empty."""
    token_name: str
    limit: int = 0
    """A semaphore's limit, SHARED for a reader, otherwise 0."""


class QueuePage(NamedTuple):
    """Consecutive waiters of one key, and whether more follow."""

    queue: tuple[WaiterView, ...]
    more: bool


class QueueView(NamedTuple):
    """A key's queue length and the arrival time of its first waiter."""

    key: bytes
    waiting: int
    since_ns: int


def queue_page(
    waiters: WaitQueues, state: KeyState | None, after: tuple[int, int] | None, limit: int
) -> QueuePage:
    """Return up to `limit` waiters from the front, or from behind the waiter `after` = (arrival time, owner).

    If that waiter has left, the page starts at its arrival time, so waiters may repeat. One can be missed only
    if the waiter that left had returned to an earlier position.
    That case walks the queue, which takes a few milliseconds for the longest one.
    """
    waiter = None if state is None else state.first
    if after is not None and state is not None:
        read_ns, owner = after
        owner_ids = (owner_id_of(owner, name) for name in ("", *waiters.by_token_name))
        last = next((waiters.by_owner[each] for each in owner_ids if each in waiters.by_owner), None)
        if isinstance(last, Waiter) and last.group is not None:
            last = next((copy for copy in last.group.waiters if copy.state is state), None)
        if isinstance(last, Waiter) and last.state is state and last.wait and last.read_ns == read_ns:
            waiter = last.behind
        else:
            while waiter is not None and waiter.read_ns < read_ns:
                waiter = waiter.behind
    queue: list[WaiterView] = []
    while waiter is not None and len(queue) < limit:
        name, source, token_name = waiter.session.name, waiter.session.source, waiter.session.rights.name
        keys = waiter.group.keys if waiter.group and not waiter.limit else ()
        queue.append(
            WaiterView(
                waiter.owner,
                name,
                source,
                waiter.read_ns,
                waiter.due_ns,
                waiter.lease,
                keys,
                token_name,
                waiter.limit,
            )
        )
        waiter = waiter.behind
    return QueuePage(tuple(queue), waiter is not None)


def longest_candidates(waiters: WaitQueues, limit: int) -> list[KeyState]:
    """Return the keys among which the `limit` longest queues are.

    Keys are bucketed by the bit length of their queue length. Only the first EXAMINED_MAX keys of a bucket are
    examined, so the result is approximate if more keys than that have similar queues.
    """
    found: list[KeyState] = []
    for states in reversed(waiters.by_length):
        if len(found) < limit:
            found += islice(states, EXAMINED_MAX)
    return found


def longest_queues(waiters: WaitQueues, limit: int) -> list[QueueView]:
    """Return up to `limit` keys, ordered by descending queue length and then by key."""
    states = sorted(longest_candidates(waiters, limit), key=lambda state: (-state.waiting, state.key))
    return [
        QueueView(state.key, state.waiting, state.first.read_ns) for state in states[:limit] if state.first
    ]
