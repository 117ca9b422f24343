"""Admits a new acquire. This implements the acquire rows of docs/internals/specification.md#requests."""

from __future__ import annotations

from typing import NamedTuple

from ticketing.locks.manager.active_keys import ActiveKeys
from ticketing.locks.manager.cancellations import Cancellations
from ticketing.locks.manager.fronts import QueueFronts
from ticketing.locks.manager.groups import GroupGrants
from ticketing.locks.manager.key_commands import KeyCommands
from ticketing.locks.manager.keystate import FREEING, RESERVED, ActiveKey, Group, Waiter
from ticketing.locks.manager.pauses import Pauses
from ticketing.locks.manager.postponed import Postponed
from ticketing.locks.manager.proposals import ProposalBuffer
from ticketing.locks.manager.quotas import HeldQuotas
from ticketing.locks.manager.replies import Replies
from ticketing.locks.manager.resend import Resends
from ticketing.locks.manager.scheduler import KeyScheduler
from ticketing.locks.manager.session import ManagerSession
from ticketing.locks.manager.wait_queue import WaitQueues
from ticketing.locks.table.record import GroupRecord, LockRecord
from ticketing.locks.table.table import LockTable


class ManagerLimits(NamedTuple):
    """Capacity limits. An acquire that would exceed one receives `B`."""

    waiters_per_session: int = 50_000
    waiters_per_key: int = 100_000
    waiters: int = 200_000
    keys: int = 1_000_000


class Admission:
    """Refuses an acquire, queues it, or passes it straight to the scheduler."""

    def __init__(
        self,
        table: LockTable,
        keys: ActiveKeys,
        waiters: WaitQueues,
        proposals: ProposalBuffer,
        replies: Replies,
        resends: Resends | None,
        scheduler: KeyScheduler,
        fronts: QueueFronts,
        commands: KeyCommands,
        groups: GroupGrants,
        quotas: HeldQuotas,
        cancellations: Cancellations,
        pauses: Pauses,
        postponed: Postponed,
        limits: ManagerLimits,
    ) -> None:
        self.probes: list[ManagerSession] = []
        self._held = table.held
        self._cancelled = table.cancelled.owners
        self._keys = keys
        self._waiters = waiters
        self._proposals = proposals
        self._replies = replies
        self._resends = resends
        self._scheduler = scheduler
        self._fronts = fronts
        self._commands = commands
        self._groups = groups
        self._quotas = quotas
        self._cancelled_by_token = cancellations.by_token_name
        self._pauses = pauses
        self._postponed = postponed
        self._limits = limits

    def admit(self, waiter: Waiter, key: bytes, now_ns: int, age_ns: int = 0) -> None:
        """Handle an acquire whose fields are in range. `age_ns` is the time that it has already waited elsewhere."""
        owner_id, rights, by_token = waiter.owner_id, waiter.session.rights, self._cancelled_by_token
        # A cancel in flight counts as applied, because `T` is a true reply in both cases.
        if (
            owner_id in self._cancelled
            or owner_id in self._proposals.cancelling
            or (by_token and rights.name in by_token and owner_id in by_token[rights.name].owners)
        ):
            self._replies.timeout(waiter, key, "cancelled_owner")
            return
        if rights.max_held is not None and not (self._quotas.allows(waiter) or self._is_repeat(waiter, key)):
            if not self._postponed.add(waiter, key, age_ns, any_key=True):
                self._replies.over_quota(waiter, key, "busy_max_held")
            return
        if age_ns:
            names = waiter.group.keys if waiter.group else (key,)
            self._pauses.returned(names, waiter.first_us, now_ns - age_ns, now_ns)
        if waiter.holds and not (waiter.wait or waiter.group) and self._may_pass(key):
            waiter.group = Group(
                (key,), 0
            )  # Unlike a plain try-acquire, a set of one key joins the queue to try.
        if waiter.group is not None:
            self._admit_group(waiter, waiter.group, now_ns, age_ns)
            return
        keys, scheduler, groups = self._keys, self._scheduler, self._groups
        held = self._held.get(key)
        shared = held is None and (key in self._held.semaphores or key in groups.pending)
        contended = held is not None or shared or key in keys.states or key in self._pauses.keys
        if contended and held is None and (limit := groups.conflict(key, None)) is not None:
            self._conflict(waiter, key, limit, age_ns)
            return
        # Sharing the holder's key object saves memory when many keys have one waiter each.
        state = keys.activate(held.key if held is not None and held.key == key else key, held is None)
        # Revoking a free key activates it even beyond the limit, so an existing state does not imply admission.
        new_key = not contended or not (
            held or shared or state.first or state.try_waiter or state.grantee or state.in_flight == RESERVED
        )
        if new_key and groups.keys_left() < 0:
            self._over_key_limit(waiter, key, age_ns)
        elif contended:
            self._admit_contended(waiter, state, held, now_ns, age_ns)
            return
        elif not scheduler.gate_open and not waiter.wait:
            self._replies.busy(waiter, key, "busy_clock")
        else:
            # Hot path: with one request on a free key, `settle` would have no other choice.
            behind_others = self._proposals.congested and keys.deferred_grants
            if scheduler.gate_open and not behind_others and self._commands.propose_grant(state, waiter):
                return
            self._queue(waiter, state, age_ns)
            keys.defer(state, keys.deferred_grants)
        keys.drop_if_idle(state)

    def _conflict(self, waiter: Waiter, key: bytes, limit: int, age_ns: int) -> None:
        if not self._postponed.add(waiter, key, age_ns):
            self._replies.conflict(waiter, key, limit)

    def _over_key_limit(self, waiter: Waiter, key: bytes, age_ns: int) -> None:
        if not self._postponed.add(waiter, key, age_ns, any_key=True):
            self._replies.busy(waiter, key, "busy_keys")

    def _may_pass(self, key: bytes) -> bool:
        """Return whether a key without a holder is reserved for a waiter that a nested request might pass."""
        state = self._keys.states.get(key)
        return bool(state and state.first and self._groups.level and not self._groups.occupancy(state)[0])

    def _is_repeat(self, waiter: Waiter, key: bytes) -> bool:
        """Return whether the request may take over a grant that its quota already counts."""
        state, held = self._keys.states.get(key), self._held.get(key)
        if state is not None and state.grantee is not None:
            return state.grantee.owner_id == waiter.owner_id
        return self._resends is not None and held is not None and _same_owner(held, waiter)

    def _admit_contended(
        self, waiter: Waiter, state: ActiveKey, held: LockRecord | None, now_ns: int, age_ns: int
    ) -> None:
        grantee = state.grantee
        if grantee is not None and grantee.owner_id == waiter.owner_id:
            if grantee.session.ended and grantee.lease == waiter.lease:
                self._commands.take_over(state, waiter)
                return
            self._probe(grantee.session, waiter)
            self._keys.watch(state, grantee.session)
        if self._resends is not None and held is not None and _same_owner(held, waiter):
            holder = self._resends.session_of(held.token)
            if holder.ended and not state.in_flight:
                self._resends.begin(waiter, held, state)
                self._scheduler.settle(state, now_ns)
                return
            self._probe(holder, waiter)
        if waiter.owner_id in self._waiters.by_owner:
            newest = self._waiters.newest_of_owner(waiter.owner_id)
            if newest is not None and newest.state is state:
                self._probe(newest.session, waiter)
        if waiter.wait:
            self._queue(waiter, state, age_ns)
        else:
            self._try_acquire(waiter, state, held)
        stays_held = type(held) is LockRecord and state.first is not None and self._resends is None
        if state.in_flight != FREEING and (state.in_flight or stays_held):
            return  # Hot path: one more waiter for a busy key changes no decision.
        if not self._keys.drop_if_idle(state) and state.deferred_in is None:
            self._scheduler.settle(state, now_ns)

    def _try_acquire(self, waiter: Waiter, state: ActiveKey, held: LockRecord | None) -> None:
        """Keep a try-acquire only if the key is free or being freed, and no live request is ahead of it."""
        scheduler, fronts = self._scheduler, self._fronts
        available = state.in_flight == FREEING if state.in_flight else held is None
        available = available and not self._groups.is_shared(state.key)
        if not available or fronts.live_try_waiter(state) or fronts.head(state, waiter.read_ns):
            if not self._postponed.add(waiter, state.key):
                self._replies.timeout(waiter, state.key, "not_free")
        elif not state.in_flight and not scheduler.gate_open:
            self._replies.busy(waiter, state.key, "busy_clock")
        else:
            self._queue(waiter, state)

    def _admit_group(self, waiter: Waiter, group: Group, now_ns: int, age_ns: int) -> None:
        keys, groups, key = self._keys, self._groups, group.keys[0]
        for each in group.keys:
            if groups.level and (limit := groups.conflict(each, group)) is not None:
                self._conflict(waiter, key, limit, age_ns)
                return
        if not groups.supports(group):
            self._replies.unsupported(waiter, key)
            return
        states = [keys.activate(each, free=each not in self._held) for each in group.keys]
        reason = self._limit_reached(waiter, max(state.waiting for state in states), len(states))
        # Waiting for what is already held takes no further key.
        held = all(each in self._held or groups.is_full(each, group.limit) for each in group.keys)
        if reason or (groups.keys_left() < 0 and not held):
            if reason:
                self._replies.busy(waiter, key, reason)
            else:
                self._over_key_limit(waiter, key, age_ns)
            for state in states:
                keys.drop_if_idle(state)
            return
        self._waiters.add_group(states, waiter, group, age_ns)
        if self._proposals.congested and keys.deferred_grants and states[0].deferred_in is None:
            keys.defer(states[0], keys.deferred_grants)
        else:
            self._scheduler.settle(states[0], now_ns)
        if not waiter.wait and waiter.state is not None:
            if states[0].deferred_in is keys.deferred_grants:
                self._fronts.refuse(waiter, "busy_waiters" if self._scheduler.gate_open else "busy_clock")
            elif self._postponed.add(waiter, key):
                self._waiters.remove(waiter)
            else:
                self._fronts.time_out(waiter, "not_free")
        elif waiter.state is not None and self._waiters.over_quota(waiter.session, 0):
            self._replies.over_quota(waiter, self._waiters.remove(waiter).key, "busy_max_waiting")

    def _queue(self, waiter: Waiter, state: ActiveKey, age_ns: int = 0) -> None:
        if reason := self._limit_reached(waiter, state.waiting, 1):
            self._replies.busy(waiter, state.key, reason)
        elif waiter.session.rights.max_waiting is not None and self._waiters.over_quota(waiter.session, 1):
            self._replies.over_quota(waiter, state.key, "busy_max_waiting")
        else:
            self._waiters.add(state, waiter, age_ns)

    def _limit_reached(self, waiter: Waiter, queue_length: int, positions: int) -> str | None:
        if queue_length >= self._limits.waiters_per_key:
            return "busy_key"
        if self._waiters.count + self._waiters.copies + positions > self._limits.waiters:
            return "busy_waiters"
        limit = self._limits.waiters_per_session
        if self._waiters.count >= limit and self._waiters.count_of_session(waiter.session) >= limit:
            return "busy_session"
        return None

    def _probe(self, older: ManagerSession, waiter: Waiter) -> None:
        """Request a keep-alive for a session whose owner has reappeared on another one: it may be dead."""
        if older is not waiter.session and not older.ended and self.probes[-1:] != [older]:
            self.probes.append(older)


def _same_owner(held: LockRecord, waiter: Waiter) -> bool:
    """Return whether the waiter's owner holds this single key."""
    return (
        held.owner == waiter.owner
        and held.token_name == waiter.session.rights.name
        and not isinstance(held, GroupRecord)
    )
