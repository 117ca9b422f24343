"""Lets a nested request pass a waiter that is waiting for its caller. See design/scheduling.md#passing.

For example, A reads a key, and writer W queues behind it. A then calls a function that reads the same key. In queue
order that request would wait for W, which waits for A: a deadlock. The request names A's grant, so the leader finds
the cycle and lets it pass W. A reader who holds nothing still waits behind W, so W cannot starve.

A waiter for several permits is like that writer: it can keep permits free that a holder needs before it can release.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Final

from ticketing.common.units import MS, NEVER_NS
from ticketing.protocol.fields import SET_KEYS_MAX
from ticketing.server.locks.manager.controls import ControlIndex
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import ActiveKey, Waiter
from ticketing.server.locks.table.record import LockRecord
from ticketing.server.locks.table.table import LockTable

ROUNDS_MAX: Final = SET_KEYS_MAX
"""How many rounds a waiter is passed for. Callers that take its keys in a fixed order need one for each."""
SEARCH_MAX = 1_000
"""The most waiters that one search finds."""
STEPS_PER_SLICE = 3_000
RECHECK_NS: Final = 100 * MS
"""A request on any other key can close a cycle, so a key with a blocked nested request is checked this often."""


class Passing:
    """Searches the wait-for graph. A waiter waits for the holders that fill its keys and for the first of its queues.

    A holder is linked to its own waiting requests by the fencing tokens in their `holds`. If those are full, it
    is linked by its client's name.
    """

    def __init__(self, table: LockTable, waiters: WaitQueues, controls: ControlIndex) -> None:
        self._controls = controls
        self.rechecks: OrderedDict[bytes, int] = OrderedDict()
        """The keys to settle again, with the time for each, earliest first."""
        self._table = table
        self._waiters = waiters
        self._searches: dict[Waiter, dict[Waiter, None]] = {}
        self._steps_left = STEPS_PER_SLICE

    def begin_slice(self) -> None:
        """Renew the allowance for searching."""
        self._steps_left = STEPS_PER_SLICE

    def forget_searches(self) -> None:
        """Begin a new decision. Searches are reused only within one."""
        self._searches.clear()

    @property
    def next_due_ns(self) -> int:
        """When `pop_due` next returns a key."""
        return next(iter(self.rechecks.values()), NEVER_NS)

    def pop_due(self, now_ns: int) -> bytes | None:
        """Return a key to check again, if one is due and this slice can still search."""
        if self._steps_left <= 0 or self.next_due_ns > now_ns:
            return None
        self._steps_left -= 10  # settling a key costs about this many steps
        return self.rechecks.popitem(last=False)[0]

    def candidates(self, first: Waiter, state: ActiveKey, now_ns: int) -> list[Waiter]:
        """Return the nested requests on this key that its blocked first waiter waits for, in queue order."""
        if state not in self._waiters.nested.count_on:
            return []
        awaited = self._awaited(first, state, now_ns)
        found = [one for one in awaited if one.holds and any(entry.state is state for entry in one.entries)]
        return sorted(found, key=lambda waiter: waiter.rank)

    def may_pass(self, waiter: Waiter, first: Waiter, state: ActiveKey, now_ns: int) -> bool:
        """Return whether a waiter may be granted this key ahead of `first`."""
        request = waiter.entries[0]
        return bool(request.holds) and request in self._awaited(first, state, now_ns)

    def count_round(self, first: Waiter) -> None:
        """Record that a waiter is being passed. A round lasts while the grants from before it block the waiter."""
        first, passed = first.entries[0], self._waiters.nested.passed
        rounds = self._rounds(first)
        if rounds > passed.get(first, (0, 0))[0]:
            passed[first] = rounds, self._table.next_token

    def _awaited(self, first: Waiter, state: ActiveKey, now_ns: int) -> dict[Waiter, None]:
        """Return the requests that may pass `first` because it waits for them."""
        # A waiter for one permit needs only one of the holders to finish, so it is never passed.
        # In a pool, it may need the holder of the only slot that it can use.
        needs_any_holder = first.limit and first.weight == 1 and state.key not in self._controls.pools
        if needs_any_holder or not first.entries or first is state.try_waiter:
            return {}
        first = first.entries[0]
        self.rechecks.setdefault(state.key, now_ns + RECHECK_NS)
        if first not in self._searches:
            if self._rounds(first) > ROUNDS_MAX:
                return {}
            if self._steps_left <= 0:
                if not self._searches:
                    self._waiters.unblocked[state] = None
                return {}
            if first.limit and not self._suffice_to_block(self._permits_of_waiters(state.key), first):
                return {}  # The holders that wait for nothing can make room.
            self._searches[first] = self._search(first)
        return self._searches[first]

    def _permits_of_waiters(self, name: bytes) -> list[LockRecord]:
        """Return the grants of a semaphore whose holders have a waiting request, or may have one."""
        semaphore, nested = self._table.held.semaphores.get(name), self._waiters.nested
        if semaphore is None:
            return []
        self._steps_left -= min(len(semaphore.permits), len(nested.by_held_token)) // 16
        tokens = {
            token
            for token in semaphore.permits.keys() & nested.by_held_token.keys()
            if any(waiter.session.rights.allows(name) for waiter in nested.by_held_token[token])
        }
        if nested.holding_more:
            requests = list(islice(nested.holding_more, SEARCH_MAX))
            holders = list(islice(semaphore.permits.values(), SEARCH_MAX))
            self._steps_left -= (len(holders) + len(requests)) // 4
            clients = {(one.session.name, one.session.rights.name) for one in requests}
            tokens.update([held.token for held in holders if (held.name, held.token_name) in clients])
        self._steps_left -= len(tokens) // 4
        return [semaphore.permits[token] for token in tokens]

    def _permits_before(self, name: bytes, token: int) -> list[LockRecord]:
        """Return the grants of a semaphore that are older than a fencing token."""
        found: list[LockRecord] = []
        if name in self._table.held.semaphores:
            for held in self._table.held.semaphores[name].permits.values():
                if held.token >= token:
                    break
                found.append(held)
        self._steps_left -= len(found) // 8
        return found

    def _suffice_to_block(self, permits: list[LockRecord], waiter: Waiter) -> bool:
        """Return whether these grants would leave no room for a waiter, even if all others ended."""
        used, smallest = waiter.weight, waiter.limit
        for held in permits:
            used, smallest = used + held.weight, min(smallest, held.limit)
        if waiter.group is None or not (slots := self._controls.slots_for(waiter.group)):
            return used > smallest
        free = slots & ~sum([held.mask or 1 << held.slot for held in permits])
        return free.bit_count() < waiter.weight or used > self._controls.pools[waiter.group.keys[0]].limit

    def _search(self, start: Waiter) -> dict[Waiter, None]:
        """Return the waiting requests that `start` waits for, directly or through others."""
        found, order = {start: None}, [start]
        followed: set[ActiveKey] = set()
        for waiter in order:
            for entry in waiter.entries:
                state = entry.state
                assert state is not None
                self._steps_left -= 1
                reached = [state.first.entries[0]] if state.first is not None else []
                # Behind the first waiter, a reader or a permit may be waiting only for its turn.
                blocked = not waiter.limit or entry is state.first or state.key in self._table.held
                if blocked and state not in followed:
                    followed.add(state)
                    reached += self._requests_of_holders(state.key, SEARCH_MAX - len(found))
                for other in reached:
                    if other not in found and len(found) < SEARCH_MAX:
                        found[other] = None
                        order.append(other)
        del found[start]
        return found

    def _requests_of_holders(self, key: bytes, limit: int) -> list[Waiter]:
        held, by_token = self._table.held, self._waiters.nested.by_held_token
        record, semaphore = held.get(key), held.semaphores.get(key)
        tokens = [] if record is None else [record.token]
        if semaphore is not None:
            self._steps_left -= min(len(semaphore.permits), len(by_token)) // 16
            tokens = sorted(semaphore.permits.keys() & by_token.keys())
        requests: Iterator[Waiter] = (waiter for token in tokens for waiter in by_token.get(token, ()))
        if self._waiters.nested.holding_more and record is not None:
            requests = chain(requests, self._requests_by_name((record,)))
        elif self._waiters.nested.holding_more and semaphore is not None:
            requests = chain(requests, self._requests_by_name(semaphore.permits.values()))
        # A client can name any token, but it cannot hold a key outside its scope.
        return [waiter for waiter in islice(requests, limit) if waiter.session.rights.allows(key)]

    def _requests_by_name(self, holders: Iterable[LockRecord]) -> list[Waiter]:
        """Return the requests that may hold one of these grants without naming it."""
        names = [(held.name, held.token_name) for held in islice(holders, SEARCH_MAX)]
        requests = list(islice(self._waiters.nested.holding_more, SEARCH_MAX))
        self._steps_left -= (len(names) + len(requests)) // 4
        known = set(names)
        return [one for one in requests if (one.session.name, one.session.rights.name) in known]

    def _rounds(self, waiter: Waiter) -> int:
        """Return the number of the round in which passing this waiter would fall."""
        rounds, first_token = self._waiters.nested.passed.get(waiter, (0, 0))
        states = [entry.state for entry in waiter.entries if entry.state and entry.state.first is entry]
        if len(states) < len(waiter.entries):
            return rounds  # It waits for older waiters anyway, and each of them may need to pass it.
        if waiter.limit:
            # An old grant that leaves room for the waiter must not keep the round open, or passing would never end.
            return rounds + (
                not self._suffice_to_block(self._permits_before(states[0].key, first_token), waiter)
            )
        tokens = filter(None, (self._table.held.oldest_token(state.key) for state in states))
        return rounds + (min(tokens, default=-1) >= first_token)
