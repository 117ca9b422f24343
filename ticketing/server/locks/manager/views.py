"""Read-only views of the wait queues and holders, for the admin API and `I` requests."""

from itertools import islice
from typing import NamedTuple

from ticketing.common.units import MS
from ticketing.protocol.fields import HOLDERS_LISTED_MAX, SHARED
from ticketing.protocol.frames import READS_WEIGHTS
from ticketing.protocol.inspection import HolderInfo, KeyInfo
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import ActiveKey, Waiter
from ticketing.server.locks.manager.session import ManagerSession
from ticketing.server.locks.table.index import HeldKeys
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.locks.token_names import owner_id_of

EXAMINED_MAX = 2_000
BLOCKERS_MAX = 128
"""The most free keys that `blocked_by` follows."""


class WaiterView(NamedTuple):
    """A queued acquire. `since_ns` is its arrival, `due_ns` its end, and `began_ns` the start of its call."""

    owner: int
    name: str
    source: str
    since_ns: int
    due_ns: int
    began_ns: int
    lease: int
    keys: tuple[bytes, ...]
    """All keys of a requested key set, otherwise empty."""
    token_name: str
    limit: int = 0
    """A semaphore's limit, SHARED for a reader, otherwise 0."""
    note: str = ""
    weight: int = 1
    needs_pool: bool = False
    """The caller has stated no limit, so `limit` is only the largest possible one."""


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
    waiters: WaitQueues, state: ActiveKey | None, after: tuple[int, int] | None, limit: int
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
        if isinstance(last, Waiter) and last.state is state and last.wait_ms and last.read_ns == read_ns:
            waiter = last.behind
        else:
            while waiter is not None and waiter.read_ns < read_ns:
                waiter = waiter.behind
    queue: list[WaiterView] = []
    while waiter is not None and len(queue) < limit:
        queue.append(view_of(waiter))
        waiter = waiter.behind
    return QueuePage(tuple(queue), waiter is not None)


def view_of(waiter: Waiter) -> WaiterView:
    """Describe a queued request."""
    return WaiterView(
        waiter.owner,
        waiter.session.name,
        waiter.session.source,
        waiter.read_ns,
        waiter.due_ns,
        waiter.began_ns,
        waiter.lease,
        waiter.group.keys if waiter.group and not waiter.limit else (),
        waiter.session.rights.name,
        waiter.limit,
        waiter.note,
        waiter.weight,
        waiter.group is not None and waiter.group.needs_pool,
    )


def longest_candidates(waiters: WaitQueues, limit: int) -> list[ActiveKey]:
    """Return the keys among which the `limit` longest queues are.

    Keys are bucketed by the bit length of their queue length. Only the first EXAMINED_MAX keys of a bucket are
    examined, so the result is approximate if more keys than that have similar queues.
    """
    found: list[ActiveKey] = []
    for states in reversed(waiters.lists.by_length):
        if len(found) < limit:
            found += islice(states, EXAMINED_MAX)
    return found


def longest_queues(waiters: WaitQueues, limit: int) -> list[QueueView]:
    """Return up to `limit` keys, ordered by descending queue length and then by key."""
    states = sorted(longest_candidates(waiters, limit), key=lambda state: (-state.waiting, state.key))
    return [
        QueueView(state.key, state.waiting, state.first.read_ns) for state in states[:limit] if state.first
    ]


def blocked_by(held: HeldKeys, keys: ActiveKeys, key: bytes) -> bytes | None:
    """Return the held or paused key for which a free key's first waiter is waiting, perhaps through other sets."""
    found = [key]
    for each in islice(found, BLOCKERS_MAX):
        if each in held or each in held.semaphores or keys.controls.pause_of(each) is not None:
            return None if each == key else each
        state = keys.states.get(each)
        if state is not None and state.first is not None and state.first.group is not None:
            found += [other for other in state.first.group.keys if other not in found[:BLOCKERS_MAX]]
    return None


def version_of(held: HeldKeys, key: bytes) -> int:
    """Return a number that identifies a key's set of holders, or 0 if it has none.

    The newest fencing token and the number of holders suffice: a new holder raises the first, and without one, the
    set only shrinks.
    """
    if key in held.semaphores:
        permits = held.semaphores[key].permits
        newest, count = next(reversed(permits)), len(permits)
    else:
        newest, count = held.oldest_token(key), int(key in held)
    return (newest * (SHARED + 2) + count) % (1 << 63)


def key_info(
    held: HeldKeys,
    keys: ActiveKeys,
    session: ManagerSession,
    key: bytes,
    token: int,
    now_ns: int,
    wall_ms: int,
) -> KeyInfo:
    """Describe a key to a session, without any key outside its scope. `token` is the field of the `I` request."""
    reads_weights, token = token >= READS_WEIGHTS, token % READS_WEIGHTS
    records: list[LockRecord | None] = [held.get(key)]
    count, weight_sum = int(key in held), 0
    if key in held.semaphores:
        permits = held.semaphores[key].permits
        records, count = list(islice(permits.values(), HOLDERS_LISTED_MAX)), len(permits)
        weight_sum = held.semaphores[key].limits.used if reads_weights else 0
    if token:
        named = held.find(key, token)
        # A library that knows no weights would adopt a weighted grant, and then fence only its lowest slot.
        records = [named] if named is not None and (reads_weights or not named.mask) else []
    holders: list[HolderInfo] = []
    for record in records:
        if record is not None:
            holder = _holder_info(record, session, now_ns, wall_ms)
            if reads_weights and record.mask:
                holder = holder._replace(weight=record.weight, mask=record.mask if token else 0)
            holders.append(holder)
    state, blocker = keys.states.get(key), blocked_by(held, keys, key)
    visible = blocker if blocker is not None and session.rights.allows(blocker) else b""
    waiting = 0 if state is None else state.waiting
    return KeyInfo(key, version_of(held, key), count, waiting, visible, tuple(holders), weight_sum)


def _holder_info(held: LockRecord, session: ManagerSession, now_ns: int, wall_ms: int) -> HolderInfo:
    slot = 0 if held.shared else held.slot
    keys = held.keys if len(held.keys) > 1 and session.may_change(held) else ()
    held_ms, left_ms = max(0, wall_ms - held.granted_wall_ms), max(0, held.due_ns - now_ns) // MS
    return HolderInfo(held.token, held_ms, left_ms, held.lease, held.limit, slot, held.name, held.note, keys)
