"""Admits an acquire of one exclusive key."""

from ticketing.server.locks.manager.admission.limits import QueueLimits
from ticketing.server.locks.manager.admission.repeats import Repeats
from ticketing.server.locks.manager.admission.tries import TryAcquires
from ticketing.server.locks.manager.granting.scheduler import KeyScheduler
from ticketing.server.locks.manager.in_flight.key_commands import KeyCommands
from ticketing.server.locks.manager.output.proposals import ProposalBuffer
from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import FREEING, ActiveKey, Waiter
from ticketing.server.locks.table.record import LockRecord


class FreeKeyAdmission:
    """Proposes the grant of a key that nobody holds or awaits, or defers it for budget or for the clock gate."""

    def __init__(
        self,
        keys: ActiveKeys,
        proposals: ProposalBuffer,
        scheduler: KeyScheduler,
        commands: KeyCommands,
        limits: QueueLimits,
        replies: Replies,
    ) -> None:
        self._keys = keys
        self._proposals = proposals
        self._scheduler = scheduler
        self._commands = commands
        self._limits = limits
        self._replies = replies

    def admit(self, waiter: Waiter, state: ActiveKey, now_ns: int, age_ns: int) -> None:
        """Handle the only request for a key that was just activated."""
        keys, gate_open = self._keys, self._scheduler.gate_open
        if not gate_open and not waiter.wait_ms:
            self._replies.busy(waiter, state.key, "busy_clock")
        else:
            # Hot path: with one request on a free key, `settle` would have no other choice.
            behind_others = self._proposals.congested and keys.deferred_grants
            if gate_open and not behind_others and self._commands.propose_grant(state, waiter, now_ns):
                return
            self._limits.queue(waiter, state, age_ns)
            keys.defer(state, keys.deferred_grants)
        keys.drop_if_idle(state)


class ContendedAdmission:
    """Queues a request for a key that is held, awaited or paused, and leaves the grant to the scheduler."""

    def __init__(
        self,
        keys: ActiveKeys,
        waiters: WaitQueues,
        scheduler: KeyScheduler,
        repeats: Repeats,
        limits: QueueLimits,
        tries: TryAcquires,
    ) -> None:
        self._keys = keys
        self._waiters = waiters
        self._scheduler = scheduler
        self._repeats = repeats
        self._limits = limits
        self._tries = tries

    def admit(
        self, waiter: Waiter, state: ActiveKey, held: LockRecord | None, now_ns: int, age_ns: int
    ) -> None:
        """Handle a request for a key whose exclusive holder, if any, is `held`."""
        grantee = state.grantee
        may_repeat = waiter.owner_id in self._waiters.by_owner or (
            grantee is not None and grantee.owner_id == waiter.owner_id
        )
        if may_repeat and self._repeats.take_over(waiter, state):
            return
        if waiter.wait_ms:
            self._limits.queue(waiter, state, age_ns)
        else:
            self._tries.admit(waiter, state, held)
        stays_held = held is not None and held.plain and state.first is not None
        if state.in_flight != FREEING and (state.in_flight or stays_held):
            return  # Hot path: one more waiter for a busy key changes no decision.
        if not self._keys.drop_if_idle(state) and state.deferred_in is None:
            self._scheduler.settle(state, now_ns)
