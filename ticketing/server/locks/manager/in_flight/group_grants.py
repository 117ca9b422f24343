"""Grants of key sets, permits and shared locks that are in flight. See design/scheduling.md."""

from collections import deque
from typing import Final

from ticketing.protocol.fields import SHARED
from ticketing.server.locks.codec import size_of
from ticketing.server.locks.commands import Grant, GrantAnyLimit, GrantPooled, GrantWeighted
from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.in_flight.ending_grants import EndingGrants
from ticketing.server.locks.manager.in_flight.held_quotas import HeldQuotas
from ticketing.server.locks.manager.output.proposals import ProposalBuffer
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.records import (
    EXCLUSIVE,
    FREEING,
    NOTHING,
    RESERVED,
    ActiveKey,
    Group,
    Waiter,
    max_holders,
)
from ticketing.server.locks.table.index import HeldKeys
from ticketing.server.locks.table.semaphore import PermitLimits
from ticketing.server.locks.token_names import holder_label

_TAKEN: Final = (1, 1)
"""The occupancy of a key that has room for nobody: one holder, who tolerates no second."""
_NO_SEMAPHORE: Final = 0


class GroupGrants:
    """Reserves keys and permits from the proposal of a `Grant` until it is applied."""

    def __init__(
        self,
        held: HeldKeys,
        keys: ActiveKeys,
        proposals: ProposalBuffer,
        quotas: HeldQuotas,
        ends: EndingGrants,
        key_limit: int,
    ) -> None:
        self.in_flight: deque[ActiveKey] = deque()
        """The grantee and batch of each `Grant`, in log order. These states belong to no key."""
        self.grantees: dict[int, int] = {}
        """The number of sets and permits in flight by owner id. The scheduler adds its hand-overs of permits."""
        self.permits_in_flight = 0
        self.pending: dict[bytes, PermitLimits] = {}
        """By name: the limits of its permits or readers in flight."""
        self._held = held
        self._keys = keys
        self._controls = keys.controls
        self._proposals = proposals
        self._quotas = quotas
        self._ends = ends
        self._key_limit = key_limit

    def _needs_any_limit(self, group: Group) -> bool:
        if group.limit in (EXCLUSIVE, SHARED):
            return group.limit == SHARED
        return any(limit != group.limit for limit in self._limits_of(group.keys[0]))

    def keys_left(self) -> int:
        """Return how many more keys fit the key limit. Each key of a set, permit and reader counts."""
        used = self._held.count + self._held.aliases + self._keys.free_count + self.permits_in_flight
        return self._key_limit - used

    def occupancy(self, state: ActiveKey) -> tuple[int, int]:
        """Return the total weight of a key's holders and the smallest of their limits, once all in flight is applied.

        For example, a semaphore has two holders with the limit 5, and a grant with the limit 3 is in flight. The result
        is (3, 3), so the next request waits, even if its own limit is 5. At the key limit, an ending grant counts
        until it has left the table.
        """
        key, held = state.key, self._held.get(state.key)
        if state.backlog:
            return _TAKEN
        if state.in_flight or held is not None:
            free = self._ends.is_freeing(state, held) and self.keys_left() > 0
            return self._sharers(key) if free else _TAKEN
        used, smallest = self._sharers(key)
        if key in self._ends.leaving and self.keys_left() > 0:
            used -= self._ends.leaving[key]
        return used, smallest

    def _sharers(self, key: bytes) -> tuple[int, int]:
        used, smallest = 0, SHARED
        if key in self._held.semaphores:
            limits = self._held.semaphores[key].limits
            used, smallest = limits.used, limits.smallest
        if key in self.pending:
            limits = self.pending[key]
            used, smallest = used + limits.used, min(smallest, limits.smallest)
        if self._controls.any and key in self._controls.pools:
            smallest = self._controls.pools[
                key
            ].limit  # It replaces the limits under which the holders were granted.
        return used, smallest

    def has_room(self, waiter: Waiter, state: ActiveKey, added: int) -> bool:
        """Return whether a key can take `added` more permits for a request, once all in flight is applied."""
        used, smallest = self.occupancy(state)
        slots = self._controls.slots_for(waiter.group)
        if slots is None:
            return used + added <= min(max_holders(waiter.limit), smallest)
        key = state.key
        taken = self._held.taken_slots(key)
        if key in self._ends.leaving_slots and self.keys_left() > 0:
            taken &= ~self._ends.leaving_slots[key]
        # The table chooses the slots, so each permit in flight may take one that this request could use.
        pending = self.pending[key].used if key in self.pending else 0
        # After a pool has shrunk, the holders above its limit still count.
        return used + added <= smallest and pending + added <= (slots & ~taken).bit_count()

    def is_lock(self, name: bytes) -> bool:
        """Return whether a name is held or awaited as a lock, in a key set or by readers."""
        return self.conflict(name, Group((name,), 1, other_limits=True)) is not None

    def is_shared(self, key: bytes) -> bool:
        """Return whether the name has permits or readers, held or in flight."""
        return key in self._held.semaphores or key in self.pending

    def is_full(self, name: bytes, limit: int, weight: int = 1) -> bool:
        """Return whether the permits or readers of a name leave no room for a request with this limit and weight."""
        used, smallest = self._sharers(name)
        return used + weight > min(max_holders(limit), smallest)

    def conflict(self, key: bytes, group: Group | None) -> int | None:
        """Return the limit in use, or 0 for a lock, if it forbids a request to queue on this name.

        Locks, key sets and readers can wait for each other. A semaphore shares its name with none of them.
        """
        asked = _semaphore_limit(group.limit) if group else _NO_SEMAPHORE
        mixes = (
            asked != _NO_SEMAPHORE
            and group is not None
            and (group.other_limits or key in self._controls.pools)
        )
        limits = self._limits_of(key)
        state = self._keys.states.get(key)
        if state is not None and state.first is not None:
            limits.append(EXCLUSIVE if state.first.group is None else state.first.group.shown_limit)
        if key in self._held or (
            state and (state.try_waiter or state.grantee or state.in_flight == RESERVED)
        ):
            limits.append(EXCLUSIVE)
        for limit in limits:
            used = _semaphore_limit(limit)
            if used != asked and not (mixes and used != _NO_SEMAPHORE):
                return used
        return None

    def _limits_of(self, name: bytes) -> list[int]:
        """Return enough of the limits held or in flight to tell whether all of them equal a given one."""
        limits: list[int] = []
        if name in self._held.semaphores:
            limits += self._held.semaphores[name].limits.first_two()
        if name in self.pending:
            limits += self.pending[name].first_two()
        return limits

    def propose(self, waiter: Waiter, group: Group, now_ns: int) -> bool:
        """Buffer the grant and reserve what it takes. Return False if there is no budget."""
        proposals = self._proposals
        label = holder_label(waiter.session.name, waiter.session.rights.name, waiter.note)
        keys, limit, wall_ms, waited_ms = group.keys, group.limit, proposals.wall_ms, waiter.waited_ms(now_ns)
        command: Grant
        if self._controls.any and self._controls.slots_for(group) is not None:
            pool = self._controls.pools[keys[0]]
            command = GrantPooled(
                keys,
                pool.limit,
                waiter.owner,
                waiter.lease,
                wall_ms,
                label,
                waited_ms,
                group.weight,
                tuple(pool.disabled),
            )
        elif group.weight > 1:
            command = GrantWeighted(
                keys, limit, waiter.owner, waiter.lease, wall_ms, label, waited_ms, group.weight
            )
        else:
            kind = GrantAnyLimit if self._needs_any_limit(group) else Grant
            command = kind(keys, limit, waiter.owner, waiter.lease, wall_ms, label, waited_ms)
        if not proposals.add(command, size_of(command), reserve=False):
            return False
        grant = ActiveKey(group.keys[0], free=False)
        grant.grantee, grant.batch = waiter, proposals.batch
        self.in_flight.append(grant)
        add_count(self.grantees, waiter.owner_id, 1)
        if group.limit == EXCLUSIVE:
            for key in group.keys:
                self.claim(self._keys.states[key])
        self._reserve(command, +1)
        if waiter.session.rights.name:
            self._quotas.charge(grant, waiter, None)
        return True

    def claim(self, state: ActiveKey) -> None:
        """Prepare a key for the exclusive grant that was just proposed, possibly behind the end of its holder."""
        if state.in_flight == FREEING:
            self._ends.make_way(state)
        if not state.free:
            self._keys.set_free(state, True)  # The key limit must count it between the end and the grant.

    def applied(self, command: Grant) -> ActiveKey:
        """End the reservation of the oldest grant in flight, and return its entry in `in_flight`."""
        self._reserve(command, -1)
        grant = self.in_flight.popleft()
        assert grant.grantee is not None
        add_count(self.grantees, grant.grantee.owner_id, -1)
        self._quotas.applied(grant)
        return grant

    def _reserve(self, command: Grant, change: int) -> None:
        for key in command.keys:
            if command.limit != EXCLUSIVE:
                self.permits_in_flight += change
                limits = self.pending.pop(key, None) or PermitLimits()
                limits.add(command.limit, change * command.weight)
                if limits.used:
                    self.pending[key] = limits
            else:
                self._keys.states[key].in_flight = RESERVED if change > 0 else NOTHING


def _semaphore_limit(limit: int) -> int:
    return _NO_SEMAPHORE if limit in (EXCLUSIVE, SHARED) else limit
