"""Grants of key sets and permits that are in flight. See docs/internals/scheduling.md."""

from __future__ import annotations

from collections import deque

from ticketing.locks.codec import size_of
from ticketing.locks.commands import Grant
from ticketing.locks.counts import add_count
from ticketing.locks.manager.active_keys import ActiveKeys
from ticketing.locks.manager.keystate import NOTHING, RESERVED, Group, KeyState, Waiter
from ticketing.locks.manager.proposals import ProposalBuffer
from ticketing.locks.manager.quotas import HeldQuotas
from ticketing.locks.table.index import HeldKeys
from ticketing.locks.token_names import holder_label


class GroupGrants:
    """Reserves keys and permits from the proposal of a `Grant` until it is applied."""

    def __init__(
        self, held: HeldKeys, keys: ActiveKeys, proposals: ProposalBuffer, quotas: HeldQuotas, key_limit: int
    ) -> None:
        self.level = 0
        """The feature level that every member has. A request that needs a higher one receives `U`."""
        self.in_flight: deque[KeyState] = deque()
        """The grantee and batch of each `Grant`, in log order. These states belong to no key."""
        self.grantees: dict[int, int] = {}
        """The number of sets and permits in flight by owner id. The scheduler adds its hand-overs of permits."""
        self.ending: dict[KeyState, tuple[bytes, ...]] = {}
        """For each command in flight that ends a set or permit: the names to settle once it is applied."""
        self.permits_in_flight = 0
        self.pending: dict[bytes, tuple[int, int]] = {}
        """By semaphore name: its limit and its number of permits in flight."""
        self._held = held
        self._keys = keys
        self._proposals = proposals
        self._quotas = quotas
        self._key_limit = key_limit

    @property
    def enabled(self) -> bool:
        """Whether every member can apply `Grant`."""
        return self.level > 0

    @enabled.setter
    def enabled(self, value: bool) -> None:
        self.level = int(value)

    def level_in_flight(self) -> int:
        """Return the feature level that a node needs to apply the grants in flight."""
        return 1 if self.in_flight else 0

    def keys_left(self) -> int:
        """Return how many more keys fit the key limit. Each key of a set and each permit counts."""
        used = self._held.count + self._held.aliases + self._keys.free_count + self.permits_in_flight
        return self._key_limit - used

    def conflicts(self, key: bytes, limit: int) -> bool:
        """Return whether a name is held, being granted or awaited with another limit. A lock has limit 0."""
        if key in self._held.semaphores:
            return self._held.semaphores[key].limit != limit
        if key in self.pending:
            return self.pending[key][0] != limit
        state = self._keys.states.get(key)
        if state is not None and state.first is not None:
            return (state.first.group.limit if state.first.group else 0) != limit
        wanted = state is not None and bool(state.try_waiter or state.grantee or state.in_flight == RESERVED)
        return limit != 0 and (wanted or key in self._held)

    def is_full(self, name: bytes) -> bool:
        """Return whether the name is a semaphore whose permits are all held or in flight."""
        limit, in_flight = self.pending.get(name, (0, 0))
        semaphore = self._held.semaphores.get(name)
        if semaphore is None:
            return 0 < limit <= in_flight
        return len(semaphore.permits) + in_flight >= semaphore.limit

    def propose(self, waiter: Waiter, group: Group) -> bool:
        """Buffer the grant and reserve what it takes. Return False if there is no budget."""
        proposals = self._proposals
        label = holder_label(waiter.session.name, waiter.session.rights.name)
        command = Grant(group.keys, group.limit, waiter.owner, waiter.lease, proposals.wall_ms, label)
        if not proposals.add(command, size_of(command), reserve=False):
            return False
        grant = KeyState(group.keys[0], free=False)
        grant.grantee, grant.batch = waiter, proposals.batch
        self.in_flight.append(grant)
        add_count(self.grantees, waiter.owner_id, 1)
        self._reserve(command, +1)
        if waiter.session.rights.name:
            self._quotas.charge(grant, waiter, None)
        return True

    def applied(self, command: Grant) -> KeyState:
        """End the reservation of the oldest grant in flight, and return its entry in `in_flight`."""
        self._reserve(command, -1)
        grant = self.in_flight.popleft()
        assert grant.grantee is not None
        add_count(self.grantees, grant.grantee.owner_id, -1)
        self._quotas.applied(grant)
        return grant

    def _reserve(self, command: Grant, change: int) -> None:
        for key in command.keys:
            if command.limit:
                self.permits_in_flight += change
                if count := self.pending.pop(key, (0, 0))[1] + change:
                    self.pending[key] = command.limit, count
            else:
                self._keys.states[key].in_flight = RESERVED if change > 0 else NOTHING
