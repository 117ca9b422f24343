"""The entry point of the lock manager: routes requests, applied entries and timers to its parts."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from itertools import chain, islice
from typing import Final

from ticketing.common.units import NEVER_NS
from ticketing.protocol import frames
from ticketing.protocol.fields import LEASE_MAX, LEASE_MIN, PERMITS_MAX, WAIT_MAX, is_valid_group
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Cancel, Grant, LockCommand, RaiseTokens, Revoke
from ticketing.server.locks.controls import Controls, Pause
from ticketing.server.locks.manager import views
from ticketing.server.locks.manager.admission.capacity import ManagerLimits
from ticketing.server.locks.manager.admission.classify import Admission
from ticketing.server.locks.manager.admission.controlled import ControlledAdmission
from ticketing.server.locks.manager.admission.group import GroupAdmission
from ticketing.server.locks.manager.admission.limits import QueueLimits
from ticketing.server.locks.manager.admission.plain import ContendedAdmission, FreeKeyAdmission
from ticketing.server.locks.manager.admission.postponed import Postponed
from ticketing.server.locks.manager.admission.refusals import Refusals
from ticketing.server.locks.manager.admission.repeats import Repeats
from ticketing.server.locks.manager.admission.stated_limits import CALLERS_MAX, StatedLimit
from ticketing.server.locks.manager.admission.tries import TryAcquires
from ticketing.server.locks.manager.granting.cancellations import Cancellations
from ticketing.server.locks.manager.granting.expiry import LeaseExpiry
from ticketing.server.locks.manager.granting.liveness import Liveness
from ticketing.server.locks.manager.granting.lost_clients import LostClients
from ticketing.server.locks.manager.granting.nested_requests import Passing
from ticketing.server.locks.manager.granting.next_waiter import QueueFronts
from ticketing.server.locks.manager.granting.rule import GrantRule
from ticketing.server.locks.manager.granting.scheduler import KeyScheduler
from ticketing.server.locks.manager.in_flight.backlogs import Backlogs
from ticketing.server.locks.manager.in_flight.ending_grants import EndingGrants
from ticketing.server.locks.manager.in_flight.group_grants import GroupGrants
from ticketing.server.locks.manager.in_flight.held_quotas import HeldQuotas
from ticketing.server.locks.manager.in_flight.key_commands import KeyCommands
from ticketing.server.locks.manager.inspections import Inspection, Inspections
from ticketing.server.locks.manager.leader_changes.keys_with_waiters import KeysWithWaiters
from ticketing.server.locks.manager.leader_changes.pauses import Pauses
from ticketing.server.locks.manager.leader_changes.step_down import LOST, StepDown
from ticketing.server.locks.manager.output.barriers import BarrierQueue
from ticketing.server.locks.manager.output.proposals import ProposalBuffer
from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.renewals import Renewals
from ticketing.server.locks.manager.queues.rush import Rush
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import (
    AGE_MAX_NS,
    CANCEL,
    EXTEND,
    FREEING,
    INSPECT,
    RELEASE,
    REVOKE,
    TIMEOUT,
    ActiveKey,
    Group,
    Request,
    Waiter,
)
from ticketing.server.locks.manager.session import NO_SESSION, ManagerSession
from ticketing.server.locks.manager.stats import LockStats
from ticketing.server.locks.table.table import NO_EFFECT, LockTable
from ticketing.server.locks.token_names import owner_id_of
from ticketing.server.wire import ClientRequest, grant_in

__all__ = ["LOST", "LockManager", "ManagerLimits"]

# One item costs 1 to 3 µs. The limits aim at slices of at most 5 ms, even on a slow machine.
TIMEOUTS_PER_SLICE = 500
DROPS_PER_SLICE = 500
KEYS_PER_SLICE = 256
UNBLOCKED_PER_SLICE = 1_000
BARRIER_REPLIES_PER_SLICE = 6_000  # one iteration cannot read more requests, so no backlog builds up

# Sharing the integers saves 32 bytes per waiter.
_WAITS_MS: Final = [wait * 1000 for wait in range(WAIT_MAX + 1)]


class LockManager:
    """Serves lock requests for one leader term. All times are nanoseconds of the node's elapsed clock.

    In each iteration the node sets the budget and the clock gate, passes in requests in the order it read them,
    and then takes commands from `proposals`, begins a barrier if `barriers` wants one, and flushes `dirty`.

    Args:
        table: The replicated lock table, which the manager only reads.
        limits: Capacity limits.
        stats: Statistics to add to.
        dirty: Receives each session that has new reply frames.

    """

    def __init__(
        self,
        table: LockTable,
        limits: ManagerLimits,
        *,
        stats: LockStats,
        dirty: list[ManagerSession],
    ) -> None:
        self.keys = keys = ActiveKeys()
        self.proposals = proposals = ProposalBuffer()
        self.barriers = barriers = BarrierQueue()
        self._waiters = waiters = WaitQueues()
        self._rush = rush = Rush(waiters, enabled=limits.refuse_in_rush)
        self._replies = replies = Replies(stats, dirty, keys.controls)
        self._quotas = quotas = HeldQuotas(table.held)
        self._ends = ends = EndingGrants(quotas)
        self._postponed = postponed = Postponed(table.held, waiters)
        self.groups = groups = GroupGrants(table.held, keys, proposals, quotas, ends, limits.keys)
        self.pauses = pauses = Pauses(keys, waiters, groups)
        self.awaited = KeysWithWaiters(keys, waiters, groups, pauses.keys)
        self.liveness = Liveness(waiters)
        self.lost_clients = lost = LostClients(table, keys, waiters, self.liveness, stats)
        self.probes: list[ManagerSession] = []
        """Sessions that may be dead or stalled. The node sends each a keep-alive and clears the list."""
        self.renewals = renewals = Renewals(keys, waiters, self.probes)
        self._fronts = fronts = QueueFronts(
            keys.controls, renewals, waiters, proposals, quotas, replies, barriers, rush, lost
        )
        self._backlogs = backlogs = Backlogs(table.held, keys, waiters, barriers, replies)
        self._commands = commands = KeyCommands(
            table, keys, waiters, proposals, backlogs, replies, groups, quotas, ends, rush, stats
        )
        self._passing = Passing(table, waiters, keys.controls)
        rule = GrantRule(keys.controls, pauses, renewals, fronts, groups, self._passing, lost)
        self._scheduler = scheduler = KeyScheduler(
            table.held, keys, fronts, rule, groups, backlogs, commands, pauses, ends
        )
        self._cancellations = Cancellations(waiters, proposals, fronts)
        queue_limits = QueueLimits(waiters, replies, limits, rush)
        tries = TryAcquires(waiters, groups, fronts, scheduler, queue_limits, postponed, replies)
        repeats = Repeats(keys, waiters, commands, self.probes)
        refusals = Refusals(quotas, repeats, postponed, replies)
        free = FreeKeyAdmission(keys, proposals, scheduler, commands, queue_limits, replies)
        contended = ContendedAdmission(keys, waiters, scheduler, repeats, queue_limits, tries)
        grouped = GroupAdmission(
            table.held, keys, waiters, groups, proposals, scheduler, queue_limits, tries, refusals
        )
        controlled = ControlledAdmission(keys, groups, queue_limits, replies)
        self._stated_limits = controlled.stated_limits
        self._admission = Admission(
            table,
            keys,
            groups,
            pauses,
            renewals,
            self._cancellations,
            postponed,
            refusals,
            controlled,
            free,
            contended,
            grouped,
        )
        self.expiry = LeaseExpiry(table, keys, proposals, scheduler, lost)
        self._inspections = Inspections(table.held, keys, barriers, replies)
        self.weights_allowed = False
        """Every member can apply `GrantWeighted`. The node sets this, and until then a weighted request gets `U`."""
        self.pools_allowed = False
        """The same for `GrantPooled`, and for a request that relies on a pool's limit."""
        self._to_review: list[ActiveKey] = []
        """The keys that have not been decided again since the controls changed."""
        self._step_down: StepDown | None = None
        self._table = table
        self._limits = limits
        self._stats = stats
        self._first_token = 0  # of this term; 0 until `open`
        self._now_ns = 0
        self._ended_sessions: deque[ManagerSession] = deque()
        self._drops_left = DROPS_PER_SLICE  # shared, because many sessions can end in one iteration
        self._tries_to_refuse = 0

    def open(self, now_ns: int, heard_ns: int, queues: Mapping[bytes, Sequence[int]], *, exact: bool) -> None:
        """Start accepting requests, once the first entry of this term is applied. Repeated calls do nothing.

        Args:
            now_ns: The current time.
            heard_ns: When this node last heard from the previous leader, or 0.
            queues: The keys that had waiters there, each with the `first_us` of its calls if they are known.
            exact: No other key had waiters.

        """
        if not self._first_token:
            self._first_token = self._table.next_token
            self.pauses.begin_term(self._first_token, now_ns, heard_ns, queues, exact)

    @property
    def gate_open(self) -> bool:
        """The clock gate. After it opens, `run_due` resumes grants; after it closes, it refuses try-acquires."""
        return self._scheduler.gate_open

    @gate_open.setter
    def gate_open(self, value: bool) -> None:
        if value != self._scheduler.gate_open:
            self._scheduler.gate_open = value
            self._tries_to_refuse = 0 if value else len(self._waiters.try_keys)

    def set_controls(self, controls: Controls) -> None:
        """Put the operator's controls in force for every later grant. The next slices decide each queue again."""
        former = self.keys.controls.pools
        self.keys.controls.load(controls)
        for name in former.keys() - self.keys.controls.pools.keys():
            self._stated_limits.forget(name)
        self._to_review = list(self.keys.states.values())

    # --- requests

    def acquire(self, session: ManagerSession, request: ClientRequest, read_ns: int) -> None:
        """Handle a decoded `A`, `Q` or `W`. `read_ns` must be sampled after the request's bytes were read."""
        assert self._first_token
        op, key, owner = request.op, request.key, request.ident
        wait, lease = request.wait, request.lease
        waiter = Waiter(session, op, _WAITS_MS[wait] if wait <= WAIT_MAX else 0, lease, owner, read_ns)
        age_ns, valid = 0, True
        if op == frames.W:
            limit, first_us, words = request.limit, request.first_us, request.options
            try:
                options = None if words is None else frames.parse_options(words)
            except ValueError:
                self._replies.unsupported(waiter, key)
                return
            waiter.first_us, weight, needs_pool = first_us, 1, False
            if options is not None:
                weight, needs_pool = options.weight, options.pool
                if (weight != 1 and not self.weights_allowed) or (needs_pool and not self.pools_allowed):
                    self._replies.unsupported(waiter, key)
                    return
                waiter.holds, waiter.note = options.holds, options.note
                valid, waiter.wait_ms = options.wait_ms <= waiter.wait_ms, options.wait_ms or waiter.wait_ms
            if first_us < request.now_us and wait:
                age_ns = session.age_ns(first_us, request.now_us, read_ns)
                waiter.began_ns = read_ns - min(age_ns, AGE_MAX_NS)
                self._stats.give_ups.renew(first_us, key)
            if limit or request.key_set is not None or weight != 1 or needs_pool:
                keys, other_limits = request.keys, options is not None and options.other_limits
                waiter.group = Group(keys, limit, other_limits, weight, needs_pool)
                valid = (
                    valid and is_valid_group(keys, limit, weight) and (limit == PERMITS_MAX or not needs_pool)
                )
        elif (
            op == frames.ACQUIRE
            and (other := frames.ownerless_key(owner, key))
            and session.rights.allows(other)
        ):
            waiter.group = Group((key, other), 0)  # Nothing tells which of the two keys the client means.
        # Owner 0 is out of range because it means "no new owner" in a command.
        if wait > WAIT_MAX or not LEASE_MIN <= lease <= LEASE_MAX or not owner or not valid:
            self._replies.busy(waiter, key, "busy_range")
        else:
            self._admission.admit(waiter, key, read_ns, age_ns)

    def release(self, session: ManagerSession, token: int, key: bytes, now_ns: int) -> None:
        """Handle `R`. The reply is `R` once the release is applied, or `N` if `token` does not hold the key."""
        assert self._first_token
        request = Request(RELEASE, session, token, key)
        session.releases[token] = None
        state = self.keys.states.get(key)
        if state is None or not (state.in_flight or state.backlog or state.undelivered):
            # Hot path: with nothing ahead of this request, `settle` would have no other choice.
            held = self._table.held.find(key, token)
            if held is None:
                self.barriers.add(request)
                return
            if held.plain:
                if state is None and now_ns >= self.pauses.guess_until_ns:  # Nobody waits or may return.
                    proposed = self._commands.propose_end(
                        self.keys.add(key, False), held, None, request, now_ns
                    )
                else:
                    proposed = self._scheduler.propose_end(
                        state or self.keys.activate(key), held, request, now_ns
                    )
                if proposed:
                    if state is not None and state.in_flight == FREEING:
                        self._scheduler.settle(state, now_ns)
                    return
        self._submit(request, now_ns)

    def extend(self, session: ManagerSession, token: int, lease: int, key: bytes, now_ns: int) -> None:
        """Handle `X`: restart the lease without ever shortening it, or reply `N`."""
        assert LEASE_MIN <= lease <= LEASE_MAX, "the decoder checks this"
        self._submit(Request(EXTEND, session, token, key, lease), now_ns)

    def cancel(self, session: ManagerSession, owner: int, key: bytes, now_ns: int) -> None:
        """Handle `C`: dequeue the owner's request or release its grant, and refuse any late copy of it.

        A request that is only queued, and is cancelled on its own session, needs no log entry: frames of one
        session arrive in order, so no other copy exists. One `R` then answers both the request and the cancel.
        Any other cancel is replicated, so that future leaders know of it.
        """
        assert self._first_token
        request = Request(CANCEL, session, owner, key)
        request.owner_id = owner_id_of(owner, session.rights.name)
        if (postponed := self._postponed.cancel(request.owner_id)) is not None:
            self._replies.timeout(postponed.waiter, postponed.key, "cancelled_waiting")
        waiter = self._waiters.by_owner.get(request.owner_id)
        if isinstance(waiter, Waiter) and self._is_only_queued(waiter, request):
            if not self.keys.controls.paused_key(waiter, key):
                self._rush.gave_up(waiter, now_ns)
            # Only here. A cancel on another session cleans up after a lost connection, and its call may go on.
            if waiter.wait_ms:
                self._stats.give_ups.add(waiter, key, now_ns, cancelled=True)
            self.keys.drop_if_idle(self._waiters.remove(waiter))
            self._replies.result(request, succeeded=True)
        else:
            self.proposals.add_cancel(request)

    def _is_only_queued(self, waiter: Waiter, cancel: Request) -> bool:
        """Return whether `waiter` is the only trace of the request that `cancel` names."""
        state, owner, key = waiter.state, cancel.ident, cancel.key
        if waiter.session is not cancel.session or state is None or state.key != key:
            return False
        if cancel.owner_id in self.proposals.cancelling:
            return False
        being_granted = cancel.owner_id in self.groups.grantees or (
            state.grantee is not None and state.grantee.owner == owner
        )
        return not (being_granted or self._table.held.find_owner(key, owner))

    def inspect(
        self, session: ManagerSession, ident: int, key: bytes, version: int, token: int, now_ns: int
    ) -> None:
        """Handle `I`. The caller must have checked that `key` is in the session's scope."""
        assert self._first_token
        self._inspections.add(Inspection(session, ident, key, version, token, now_ns))

    def revoke(self, command: Revoke, done: Callable[[int], None], now_ns: int) -> None:
        """Release a lock for an operator. `done` receives the outcome from `LockTable.apply`, or LOST."""
        change = command.change
        assert change == ChangeOwner(change.key, change.expect), "the scheduler chooses the next owner"
        request = Request(REVOKE, NO_SESSION, change.expect, change.key)
        request.command, request.done = command, done
        if (held := self._table.held.find(change.key, change.expect)) is not None:
            self.lost_clients.holder_lost(held, now_ns)
        self._submit(request, now_ns)

    def _submit(self, request: Request, now_ns: int) -> None:
        assert self._first_token
        self._scheduler.settle(self._backlogs.enqueue(request), now_ns)

    # --- applied entries and barriers

    def applied(self, commands: list[LockCommand], outcomes: list[int], now_ns: int, *, mine: bool) -> None:
        """Reply to the requests of an entry that the table has applied, and propose what follows from it.

        Call this in log order. `mine` is False for an entry of an earlier term, which its own leader may have
        answered already.
        """
        if self._step_down is not None:
            return
        if not mine:
            assert not self.keys.states, "an entry of an earlier term follows the first entry of this term"
            return
        self.barriers.confirmed_ns = now_ns
        if self._inspections.watched:
            self._wake_watches(commands, outcomes)
        touched: dict[ActiveKey, None] = {}
        followed, groups_ending, expiring = self._ends.followed, self._ends.names, self.expiry.in_flight
        for position, command in enumerate(commands):
            outcome = outcomes[position]
            if type(command) is not ChangeOwner:
                if isinstance(command, Cancel):
                    self._cancellations.applied()
                    self._advance_cancels(touched)
                    continue
                if isinstance(command, Grant):
                    touched[self._commands.group_applied(command, outcome)] = None
                    self._touch(command.keys, touched)
                    continue
                if isinstance(command, RaiseTokens):
                    continue
                command = command.change if isinstance(command, Revoke) else command
            key = command.key
            # These three are usually empty, which is faster to test than a key.
            state = followed.pop(key) if followed and key in followed else self.keys.states[key]
            if self._commands.applied(state, command, outcome):
                touched[state] = None
            if groups_ending and key in groups_ending:
                self._touch(self._ends.group_applied(key), touched)
            if expiring and key in expiring:
                self.expiry.applied(key)
        if touched:
            self._settle_touched(touched, now_ns)
        if self._postponed.acquires:
            self._admit_postponed(now_ns)

    def _admit_postponed(self, now_ns: int) -> None:
        for waiter, key, age_ns, _ in self._postponed.take_ready():
            if not waiter.session.ended:
                self._admission.admit(waiter, key, now_ns, age_ns)

    def _wake_watches(self, commands: Sequence[LockCommand], outcomes: Sequence[int]) -> None:
        for command, outcome in zip(commands, outcomes, strict=True):
            change = command.change if isinstance(command, Revoke) else command
            keys: tuple[bytes, ...] = ()
            if isinstance(change, Grant):
                keys = change.keys
            elif isinstance(change, ChangeOwner) and outcome != NO_EFFECT:
                keys = self._ends.names.get(change.key, (change.key,))
            for key in keys:
                self._inspections.changed(key)

    def _touch(self, keys: tuple[bytes, ...], touched: dict[ActiveKey, None]) -> None:
        touched.update((self.keys.states[key], None) for key in keys if key in self.keys.states)

    def _advance_cancels(self, touched: dict[ActiveKey, None]) -> None:
        while requests := self._cancellations.advance(touched):
            for request in requests:
                # The owner may hold the key, now or once the command in flight is applied.
                if request.key in self.keys.states or self._backlogs.target(request):
                    touched[self._backlogs.enqueue(request)] = None
                else:
                    self._replies.result(request, succeeded=request.dequeued)

    def _settle_touched(self, touched: dict[ActiveKey, None], now_ns: int) -> None:
        for state in touched:
            if self.keys.states.get(state.key) is state:
                self._scheduler.settle(state, now_ns)

    def barrier_passed(self, barrier_id: int, now_ns: int) -> None:
        """Answer the requests behind a barrier. Every entry committed before it began must already be applied."""
        self.barriers.passed(barrier_id)
        self.barriers.confirmed_ns = now_ns
        self._answer_passed(now_ns)

    def _answer_passed(self, now_ns: int) -> None:
        # A reply in a later slice is still true, because a fencing token never becomes valid again.
        for _ in range(BARRIER_REPLIES_PER_SLICE):
            if not self.barriers.ready:
                break
            request = self.barriers.pop()
            if isinstance(request, Inspection):
                self._inspections.confirmed(request)
            elif request.kind == TIMEOUT:
                self._replies.timeout(request.waiter, request.key, "timeout")
            elif self._backlogs.target(request):
                self._submit(request, now_ns)
            else:
                self._replies.result(request, succeeded=False)
        if self._postponed.acquires:
            self._admit_postponed(now_ns)

    # --- ended sessions

    def session_ended(self, session: ManagerSession, now_ns: int, *, by_timeout: bool = False) -> None:
        """Drop a session's waiters and release its undelivered grants. Its other locks stay held.

        `session.out` must still contain exactly the frames of which no byte was sent.
        """
        session.ended = True
        if not self._first_token or self._step_down is not None:
            return
        self._stats.counters["sessions_timed_out" if by_timeout else "sessions_closed"] += 1
        touched = self._mark_undelivered(session)
        for state in self.keys.pop_watchers(session):
            grantee = state.grantee
            if grantee is not None and grantee.session.ended:
                waiter = self._waiters.find(state, grantee.owner_id, now_ns, grantee.lease)
                if waiter is not None and waiter.owner_id not in self.proposals.cancelling:
                    self._commands.take_over(state, waiter)
        self._settle_touched(touched, now_ns)
        self._ended_sessions.append(session)
        self._drop_disconnected()

    def _mark_undelivered(self, session: ManagerSession) -> dict[ActiveKey, None]:
        """Mark this term's grants among the session's unsent replies for release, and return the keys to settle."""
        touched: dict[ActiveKey, None] = {}
        for token, _owner, key in filter(None, map(grant_in, session.out.split())):
            held = self._table.held.find(key, token)
            if held is not None and token >= self._first_token:
                state = self.keys.activate(held.key)
                state.undelivered = token
                touched[state] = None
        return touched

    def _drop_disconnected(self) -> None:
        while self._ended_sessions and self._drops_left > 0:
            for waiter in self._waiters.of_session(self._ended_sessions[0], self._drops_left):
                if self._drops_left <= 0:
                    break
                self._drops_left -= waiter.key_count
                self._stats.counters["dropped"] += 1
                self.keys.drop_if_idle(self._waiters.remove(waiter))
            if self._drops_left > 0:
                self._ended_sessions.popleft()

    # --- timers and deferred work

    def next_due_ns(self) -> int:
        """Return when to call `run_due`: 0 if work can continue at once, or NEVER_NS. The time may be early."""
        if self._step_down is not None:
            return 0 if self._step_down.more else NEVER_NS
        keys, proposals, expiry = self.keys, self.proposals, self.expiry
        due_ns = NEVER_NS
        if self._waiters.count:
            due_ns = min(self._waiters.deadlines.next_due_ns, self.lost_clients.next_due_ns())
        ends_deferred = keys.deferred_ends or proposals.deferred_cancels or expiry.deferred
        if (
            due_ns <= self._now_ns
            or self._ended_sessions
            or self._waiters.unblocked
            or self._to_review
            or self.barriers.ready
            or self._cancellations.unfinished
            or expiry.more
            or self._tries_to_refuse
            or (ends_deferred and not proposals.ends_blocked)
            or (keys.deferred_grants and not proposals.grants_blocked and self._scheduler.gate_open)
        ):
            return 0
        if self._first_token and self._table.held.count and expiry.rate_ok:
            floor_ns = self._table.due_floor_ns
            scan_ns = max(expiry.next_scan_ns, floor_ns)
            if scan_ns < due_ns:
                due_ns = scan_ns
        if self._inspections.open:
            due_ns = min(due_ns, self._inspections.next_due_ns())
        if self._passing.rechecks:
            due_ns = min(due_ns, self._passing.next_due_ns)
        if self.pauses.keys:
            due_ns = min(due_ns, next(iter(self.pauses.keys.values())))
        if self.renewals.by_key:
            due_ns = min(due_ns, self.renewals.next_due_ns())
        return due_ns

    @property
    def more(self) -> bool:
        """Whether work can continue at once, so that the next iteration must call `run_due`."""
        return not self.next_due_ns()

    def run_due(self, now_ns: int) -> None:
        """Run one slice of timeouts, expiries and deferred work. Commands that free keys go before grants."""
        self._now_ns = now_ns
        if self._step_down is not None:
            self._step_down.advance(TIMEOUTS_PER_SLICE)
            return
        if not self._first_token:
            return
        self._drops_left = DROPS_PER_SLICE
        self._scheduler.begin_slice()
        self._fronts.begin_slice()
        self._passing.begin_slice()
        self._cancellations.begin_slice()
        self._drop_disconnected()
        self._answer_passed(now_ns)
        touched: dict[ActiveKey, None] = {}
        self._advance_cancels(touched)
        self._settle_touched(touched, now_ns)
        for waiter in self._waiters.deadlines.overdue(now_ns, TIMEOUTS_PER_SLICE):
            self._scheduler.end_wait(waiter, now_ns)
        self._settle_touched(self.pauses.end_due(now_ns, KEYS_PER_SLICE), now_ns)
        self.lost_clients.run_due(now_ns)
        self.renewals.run_due(now_ns, TIMEOUTS_PER_SLICE)
        if self._to_review:
            self._waiters.unblocked.update(dict.fromkeys(self._to_review[-KEYS_PER_SLICE:]))
            del self._to_review[-KEYS_PER_SLICE:]
        self._settle_unblocked(now_ns)
        if self._inspections.open:
            self._inspections.run_due(now_ns, self.proposals.wall_ms)
        left = self._resume_deferred(KEYS_PER_SLICE, now_ns, ends=True)
        self.proposals.resume_cancels()
        self.expiry.scan(now_ns)
        if self.gate_open:
            self._resume_deferred(left, now_ns, ends=False)
            if not self.keys.deferred_grants:
                self.proposals.clear_congestion()
        else:
            # With the gate closed, settling a key refuses its try-acquire.
            for _ in range(min(left, self._tries_to_refuse, len(self._waiters.try_keys))):
                self._scheduler.settle(self._waiters.next_try_key(), now_ns)
            self._tries_to_refuse = min(max(0, self._tries_to_refuse - left), len(self._waiters.try_keys))

    def _settle_unblocked(self, now_ns: int) -> None:
        left = UNBLOCKED_PER_SLICE
        while self._waiters.unblocked and left > 0:
            state = self._waiters.unblocked.popitem(last=False)[0]
            left -= 1 if state.first is None else state.first.key_count
            self._settle_touched({state: None}, now_ns)
        while (key := self._passing.pop_due(now_ns)) is not None:
            if key in self.keys.states:
                self._scheduler.settle(self.keys.states[key], now_ns)

    def _resume_deferred(self, limit: int, now_ns: int, *, ends: bool) -> int:
        """Settle deferred keys while the budget lasts, and return what is left of `limit`."""
        queue = self.keys.deferred_ends if ends else self.keys.deferred_grants
        for _ in range(min(limit, len(queue))):
            if not queue or (self.proposals.ends_blocked if ends else self.proposals.grants_blocked):
                break
            state = next(iter(queue))
            self.keys.defer(state, None)
            self._scheduler.settle(state, now_ns)
            limit -= 1
        return limit

    # --- end of leadership

    def step_down(self, now_ns: int, limit: int = TIMEOUTS_PER_SLICE) -> None:
        """Stop serving and handle the first `limit` open requests. Call `run_due` while `more` is true."""
        self._now_ns = now_ns
        applied_cancels = [request for group in self._cancellations.unfinished for request in group]
        others = self.proposals.abandon() + applied_cancels
        for request in self.barriers.unanswered():
            if request.kind == TIMEOUT:
                self._replies.not_leading(request.waiter, request.key)
            elif request.kind != INSPECT:
                others.append(request)
        self._inspections.step_down()
        self._stats.give_ups.forget_lapsed()
        for waiter, key, _, _ in self._postponed.acquires.values():
            self._replies.not_leading(waiter, key)
        states = chain(self.keys.states.values(), self._ends.followed.values(), self.groups.in_flight)
        self._step_down = StepDown(states, self._waiters, self._replies, others)
        self._step_down.advance(limit)

    @property
    def stranded(self) -> list[ManagerSession]:
        """After the step-down: sessions with a request that has no reply. The node closes them with `M` or `E`."""
        assert self._step_down is not None and not self.more  # noqa: PT018
        return [session for session in self._step_down.stranded if not session.ended]

    # --- status

    @property
    def waiting(self) -> int:
        """The number of waiting acquires."""
        return self._waiters.count

    @property
    def waiting_by_token_name(self) -> dict[str, int]:
        """The number of waiting acquires of each named client token that has any."""
        return self._waiters.by_token_name

    @property
    def keys_waited_for(self) -> int:
        """The number of keys with a queue."""
        return sum(len(keys) for keys in self._waiters.lists.by_length)

    def limit_use(self) -> dict[str, tuple[int, int]]:
        """Return the use and the value of each capacity limit, counted as admission counts it."""
        waiters, limits = self._waiters, self._limits
        return {
            "keys": (limits.keys - self.groups.keys_left(), limits.keys),
            "waiters": (waiters.count + waiters.copies, limits.waiters),
            "waiters_per_key": (self.longest_queue, limits.waiters_per_key),
            "waiters_per_session": (waiters.most_of_one_session(), limits.waiters_per_session),
        }

    def longest_wait_ns(self, now_ns: int, *, limited: bool = False) -> int:
        """Return how long the oldest queued call has waited, or 0 if there is none.

        `limited` skips the calls for paused keys, and those that may wait for more than 254 s, as standbys do.
        """

        def counts(waiter: Waiter) -> bool:
            assert waiter.state is not None
            return not (
                limited and (waiter.is_long_call or self.keys.controls.paused_key(waiter, waiter.state.key))
            )

        return now_ns - self._waiters.oldest_began_ns(now_ns, counts)

    def pause_of(self, key: bytes) -> Pause | None:
        """Return an operator's pause that covers a key."""
        return self.keys.controls.pause_of(key)

    def stated_limits(self, name: bytes, now_ns: int) -> list[StatedLimit]:
        """Return some clients that state a limit for a semaphore: its waiters, and its recent callers or its holders.

        A pool's holders have the pool's limit in the table, so only a name that is no pool yet lists them.
        """
        found = self._stated_limits.recent(name, now_ns)
        for view in self.queue_page(name, None, views.EXAMINED_MAX).queue:
            if not view.needs_pool:
                found.append(StatedLimit(view.name, view.token_name, view.limit))
        if name in self._table.held.semaphores and name not in self.keys.controls.pools:
            for held in islice(self._table.held.semaphores[name].permits.values(), views.EXAMINED_MAX):
                found.append(StatedLimit(held.name, held.token_name, held.limit))
        return sorted(set(found), key=lambda caller: (caller.limit, caller.name))[:CALLERS_MAX]

    def waiting_for(self, key: bytes) -> int:
        """Return the length of a key's queue."""
        state = self.keys.states.get(key)
        return 0 if state is None else state.waiting

    def waiting_of(self, session: ManagerSession) -> int:
        """Return the number of a session's waiting acquires."""
        return self._waiters.count_of_session(session)

    def blocked_by(self, key: bytes) -> bytes | None:
        """Return the held key that a reserved free key is waiting for; see `views.blocked_by`."""
        return views.blocked_by(self._table.held, self.keys, key)

    def queue_page(self, key: bytes, after: tuple[int, int] | None, limit: int) -> views.QueuePage:
        """Return one page of a key's queue; see `views.queue_page`."""
        return views.queue_page(self._waiters, self.keys.states.get(key), after, limit)

    @property
    def longest_queue(self) -> int:
        """The length of the longest queue, with the precision of `longest_queues`."""
        return max((state.waiting for state in views.longest_candidates(self._waiters, 1)), default=0)

    def longest_queues(self, limit: int) -> list[views.QueueView]:
        """Return the keys with the longest queues; see `views.longest_queues`."""
        return views.longest_queues(self._waiters, limit)
