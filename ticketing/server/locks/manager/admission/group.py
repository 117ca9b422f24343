"""Admits an acquire of a key set, a permit or a shared lock."""

from ticketing.server.locks.manager.admission.limits import QueueLimits
from ticketing.server.locks.manager.admission.refusals import Refusals
from ticketing.server.locks.manager.admission.tries import TryAcquires
from ticketing.server.locks.manager.granting.scheduler import KeyScheduler
from ticketing.server.locks.manager.in_flight.group_grants import GroupGrants
from ticketing.server.locks.manager.output.proposals import ProposalBuffer
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import Group, Waiter
from ticketing.server.locks.table.index import HeldKeys


class GroupAdmission:
    """Queues a request on all of its keys, even if they are free, because only the grant rule may grant it."""

    def __init__(
        self,
        held: HeldKeys,
        keys: ActiveKeys,
        waiters: WaitQueues,
        groups: GroupGrants,
        proposals: ProposalBuffer,
        scheduler: KeyScheduler,
        limits: QueueLimits,
        tries: TryAcquires,
        refusals: Refusals,
    ) -> None:
        self._held = held
        self._keys = keys
        self._waiters = waiters
        self._groups = groups
        self._proposals = proposals
        self._scheduler = scheduler
        self._limits = limits
        self._tries = tries
        self._refusals = refusals

    def admit(self, waiter: Waiter, group: Group, now_ns: int, age_ns: int) -> None:
        """Refuse the request, or queue it and let the scheduler decide."""
        keys, groups, key = self._keys, self._groups, group.keys[0]
        for each in group.keys:
            if (limit := groups.conflict(each, group)) is not None:
                self._refusals.conflict(waiter, key, limit, age_ns)
                return
        states = [keys.activate(each, free=each not in self._held) for each in group.keys]
        full = self._limits.enforce_capacity(waiter, states, max(state.waiting for state in states), age_ns)
        if full or (groups.keys_left() < 0 and not self._is_held(group)):
            if not full:
                self._refusals.over_key_limit(waiter, key, age_ns)
            for state in states:
                keys.drop_if_idle(state)
            return
        self._waiters.add_group(states, waiter, group, age_ns)
        if self._proposals.congested and keys.deferred_grants and states[0].deferred_in is None:
            keys.defer(states[0], keys.deferred_grants)
        else:
            self._scheduler.settle(states[0], now_ns)
        if waiter.state is None:
            return
        if not waiter.wait_ms:
            self._tries.give_up(waiter, key, deferred=states[0].deferred_in is keys.deferred_grants)
        elif waiter.session.rights.max_waiting is not None:
            self._limits.enforce_max_waiting(waiter)

    def _is_held(self, group: Group) -> bool:
        """Waiting for what is already held takes no further key."""
        return all(
            key in self._held or self._groups.is_full(key, group.limit, group.weight) for key in group.keys
        )
