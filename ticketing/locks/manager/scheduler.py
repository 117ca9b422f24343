"""Chooses the next command for a key, and replies when that command is applied."""

from __future__ import annotations

from collections import deque
from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from ticketing.locks.codec import CHANGE_FIXED, size_of
from ticketing.locks.commands import ANY_RENEWAL, ChangeOwner, Extend, Grant, LockCommand
from ticketing.locks.counts import add_count
from ticketing.locks.manager.active_keys import PAUSE_NS, ActiveKeys
from ticketing.locks.manager.barriers import BarrierQueue
from ticketing.locks.manager.groups import GroupGrants
from ticketing.locks.manager.keystate import (
    CANCEL,
    EXTEND,
    EXTENDING,
    FREEING,
    GRANTING,
    NOTHING,
    REVOKE,
    Group,
    KeyState,
    Request,
    Waiter,
)
from ticketing.locks.manager.proposals import ProposalBuffer
from ticketing.locks.manager.quotas import HeldQuotas
from ticketing.locks.manager.replies import Replies
from ticketing.locks.manager.resend import Resends
from ticketing.locks.manager.session import NO_SESSION
from ticketing.locks.manager.stats import LockStats
from ticketing.locks.manager.wait_queue import WaitQueues
from ticketing.locks.table.record import GroupRecord, LockRecord
from ticketing.locks.table.table import NO_EFFECT, LockTable
from ticketing.locks.token_names import SEPARATOR, holder_label
from ticketing.protocol import frames
from ticketing.protocol.fields import WAIT_MAX
from ticketing.units import MS

SKIPS_PER_SLICE = 1_000
"""How many waiters (disconnected, timed out, cancelled or over quota) one slice passes over, across all queues."""

UNDECIDED: Final = Waiter(NO_SESSION, 0, 0, 0, 0, 0)
"""Returned by `head` when the slice has no skips left. A release then waits, since it must go straight to the head."""


class KeyScheduler:
    """Keeps at most one command in flight per key. `settle` decides which command comes next."""

    def __init__(
        self,
        table: LockTable,
        keys: ActiveKeys,
        waiters: WaitQueues,
        proposals: ProposalBuffer,
        barriers: BarrierQueue,
        replies: Replies,
        resends: Resends | None,
        groups: GroupGrants,
        quotas: HeldQuotas,
        stats: LockStats,
    ) -> None:
        self.gate_open = False
        """The clock gate. While it is closed, no command grants a key."""
        self._held = table.held
        self._cancelled = table.cancelled
        self._keys = keys
        self._waiters = waiters
        self._proposals = proposals
        self._barriers = barriers
        self._replies = replies
        self._resends = resends
        self._groups = groups
        self._quotas = quotas
        self._stats = stats
        self._inherited_below = 0
        self._pause_until_ns = 0
        self._skips_left = SKIPS_PER_SLICE

    def begin_term(self, first_token: int, now_ns: int) -> None:
        """Give the waiters of the previous leader time to return before their keys are granted again."""
        self._inherited_below, self._pause_until_ns = first_token, now_ns + PAUSE_NS

    def begin_slice(self) -> None:
        """Renew the allowance for skipping dead waiters."""
        self._skips_left = SKIPS_PER_SLICE

    # --- deciding

    def settle(self, state: KeyState, now_ns: int) -> None:
        """Decide what a key with nothing in flight does next.

        The order is: release an undelivered grant, serve the backlog in arrival order, then grant a free key to
        the try-acquire or else to the head of the queue. Call this after anything that can change the decision.
        An extra call is harmless.
        """
        if state.in_flight != NOTHING:
            return
        keys, resends = self._keys, self._resends
        held = self._held.get(state.key)
        while not state.in_flight:
            if state.undelivered:
                progressed = self._release_undelivered(state, held, now_ns)
            elif state.backlog:
                progressed = self._serve(state, state.backlog[0], held, now_ns)
                if progressed:
                    state.backlog.popleft()
            else:
                if held is None:
                    self._grant_next(state, now_ns)
                elif resends is not None and state.first is not None and not isinstance(held, GroupRecord):
                    resends.collect(state, held, now_ns)
                break
            if not progressed:
                keys.defer(state, keys.deferred_ends)
                break
        waiter = state.try_waiter
        if waiter is not None:
            # A try-acquire has now had its one attempt, unless only the budget or a pause stopped it.
            if state.in_flight or held is not None:
                self.time_out(waiter, "not_free")
            elif not self.gate_open:
                self._replies.busy(waiter, self._waiters.remove(waiter).key, "busy_clock")
        if state.free != (held is None):
            keys.set_free(state, held is None)
        if not state.in_flight:
            keys.drop_if_idle(state)

    def enqueue(self, request: Request) -> KeyState:
        """Append a request to the backlog of its record's key, and return the state for the caller to settle."""
        held = self.target(request) if self._held.groups else None
        state = self._keys.activate(request.key if held is None else held.key)
        if state.backlog is None:
            state.backlog = deque()
        state.backlog.append(request)
        return state

    def target(self, request: Request) -> LockRecord | None:
        """Return the grant that a request names, unless part of it is outside the session's scope."""
        find = self._held.find_owner if request.kind == CANCEL else self._held.find
        held = find(request.key, request.ident)
        return held if held is not None and request.session.may_change(held) else None

    def head(self, state: KeyState, now_ns: int, ending: LockRecord | None = None) -> Waiter | None:
        """Return the first waiter that may be granted the key; or None, or UNDECIDED.

        Waiters that are disconnected, timed out or over quota are removed on the way, and cancelled ones are skipped.
        `ending` is the grant that would be handed over.
        """
        waiter = state.first
        while waiter is not None:
            session = waiter.session
            live = (
                not session.ended
                and waiter.due_ns > now_ns
                and waiter.owner_id not in self._proposals.cancelling
            )
            if live and (session.rights.max_held is None or self._quotas.allows(waiter, ending)):
                return waiter
            if not self._skips_left:
                return UNDECIDED
            self._skips_left -= 1
            behind = waiter.behind
            if live:
                self._refuse_over_quota(waiter)
            elif session.ended:
                self._waiters.remove(waiter)
            elif waiter.due_ns <= now_ns:
                self.wait_over(waiter, now_ns)
            waiter = behind
        return None

    def _refuse_over_quota(self, waiter: Waiter) -> None:
        self._replies.over_quota(waiter, self._waiters.remove(waiter).key, "busy_max_held")

    def live_try_waiter(self, state: KeyState) -> Waiter | None:
        """Return the key's try-acquire, first removing it if its session has ended or it is over quota."""
        if state.try_waiter is not None and state.try_waiter.session.ended:
            self._waiters.remove(state.try_waiter)
        elif state.try_waiter is not None and not self._quotas.allows(state.try_waiter):
            self._refuse_over_quota(state.try_waiter)
        return state.try_waiter

    def wait_over(self, waiter: Waiter, now_ns: int) -> KeyState:
        """Time a waiter out. After the longest wait it may ask again, so keys at whose front it stood pause for it."""
        if waiter.op == frames.W and waiter.wait == WAIT_MAX and not waiter.session.ended:
            for each in waiter.group.waiters if waiter.group else [waiter]:
                if each.ahead is None and each.state is not None:
                    self._keys.pause_for_renewal(each.state.key, now_ns)
        return self.time_out(waiter, "timeout")

    def time_out(self, waiter: Waiter, reason: str) -> KeyState:
        """Remove a waiter, reply `T`, and return its key's state."""
        state = self._waiters.remove(waiter)
        self._replies.timeout(waiter, state.key, reason)
        return state

    def _release_undelivered(self, state: KeyState, held: LockRecord | None, now_ns: int) -> bool:
        if (
            held is not None
            and held.token == state.undelivered
            and (
                self._resends is None
                or isinstance(held, GroupRecord)
                or not self._resends.reclaim(state, held, now_ns)
            )
        ):
            if not self.propose_end(state, held, None, now_ns):
                return False
            self._stats.counters["undeliverable"] += 1
        state.undelivered = 0
        return True

    def _serve(self, state: KeyState, request: Request, held: LockRecord | None, now_ns: int) -> bool:
        """Answer or propose the first request of the backlog. Return False if it must be deferred."""
        if request.kind == EXTEND and request.session.ended:
            # The client is gone, so a longer lease would only block others.
            return self._proposals.check_budget()
        # A request that arrived before its key joined a set goes through a barrier, and is then routed again.
        if held is not None and held.key == state.key and _names_holder(request, held):
            if request.kind == EXTEND:
                return self._propose_extension(state, held, request)
            return self.propose_end(state, held, request, now_ns)
        if request.kind == REVOKE:
            # A revocation that does not match is still logged, so that every node remembers its id.
            return self._propose(
                state, replace(request.command, change=ChangeOwner(state.key, request.ident)), None, request
            )
        if request.kind == CANCEL:
            self._finish_cancel(request)
        else:
            self._barriers.add(request)
        return True

    def _finish_cancel(self, request: Request) -> None:
        """Reply to a cancel, unless its owner was reused and holds another permit that must end first."""
        if request.key in self._held.semaphores and self.target(request):
            self._waiters.unblocked[self.enqueue(request)] = None
        else:
            self._replies.result(request, succeeded=request.dequeued)

    def _grant_next(self, state: KeyState, now_ns: int) -> None:
        if self._groups.is_full(state.key):
            return
        waiter = self.live_try_waiter(state)
        if waiter is None or waiter.owner_id in self._proposals.cancelling:
            waiter = self.head(state, now_ns) if self.gate_open else state.first
        elif state.first is not None and state.first.rank < waiter.rank:
            older = self.head(state, now_ns)
            if older is not None and (older is UNDECIDED or older.rank < waiter.rank):
                self.time_out(waiter, "not_free")
                waiter = older
        if waiter is None or state.key in self._keys.paused:
            return
        if waiter is UNDECIDED or not self.gate_open:
            decided = False
        elif waiter.group is None:
            decided = self.propose_grant(state, waiter)
        else:
            decided = self._grant_group(waiter.group, now_ns)
        if not decided:
            self._keys.defer(state, self._keys.deferred_grants)

    def _grant_group(self, group: Group, now_ns: int) -> bool:
        """Grant a key set or permit if nothing blocks it. Return False if the decision must be deferred.

        Whatever blocks it settles its own key when it ends, which leads here again.
        """
        groups, first = self._groups, group.waiters[0]
        for waiter in group.waiters:
            state = waiter.state
            assert state is not None
            if state.in_flight or state.backlog or state.key in self._held:
                return True
            head = self.head(state, now_ns)
            if head is not waiter or state.key in self._keys.paused:
                return head is not UNDECIDED
            rival = self.live_try_waiter(state)
            if rival is not None and rival.owner_id not in self._proposals.cancelling:
                return True
        if not groups.enabled:
            self._replies.unsupported(first, group.keys[0])
        elif group.limit and groups.keys_left() + self._keys.states[group.keys[0]].free <= 0:
            self._replies.busy(first, group.keys[0], "busy_keys")
        elif not groups.propose(first, group):
            return False
        self._waiters.remove(first)
        return True

    # --- proposing; each method returns False if the command has to wait

    def propose_grant(self, state: KeyState, waiter: Waiter) -> bool:
        """Propose to grant a free key. The clock gate must be open."""
        wall_ms = self._proposals.wall_ms
        name, token_name = waiter.session.name, waiter.session.rights.name
        label = holder_label(name, token_name) if token_name else name
        command = ChangeOwner(state.key, 0, waiter.owner, waiter.lease, wall_ms, label)
        if not self._propose(state, command, waiter, None, False):
            return False
        if token_name:
            self._quotas.charge(state, waiter, None)
        return True

    def propose_end(
        self,
        state: KeyState,
        held: LockRecord,
        request: Request | None,
        now_ns: int,
        renewal: int = ANY_RENEWAL,
    ) -> bool:
        """Propose one command that ends `held` and grants the key to the head of the queue, if it can."""
        related: tuple[bytes, ...] = ()
        queue: KeyState | None = state
        if type(held) is GroupRecord:
            # A revocation can fail, and a permit's waiter cannot be put back. A set is never handed over.
            direct = held.limit and self._groups.enabled and (request is None or request.kind != REVOKE)
            related, queue = held.keys, self._keys.states.get(held.keys[0]) if direct else None
        if now_ns < self._pause_until_ns and held.token < self._inherited_below:
            for key in related or (held.key,):
                # Nobody was waiting for a semaphore with free permits.
                if key not in self._held.semaphores or self._groups.is_full(key):
                    self._keys.pause(key, self._pause_until_ns)
        waiter = None
        if self.gate_open and queue is not None and queue.first is not None:
            waiter = self.head(queue, now_ns, held)
            if waiter is UNDECIDED:
                return False
            if queue.key in self._keys.paused or (waiter and waiter.group and not related):
                waiter = None
        wall_ms = self._proposals.wall_ms
        token_name = ""
        if waiter is None:
            change = ChangeOwner(state.key, held.token, 0, 0, 0, "", renewal)
        else:
            name, token_name = waiter.session.name, waiter.session.rights.name
            label = holder_label(name, token_name) if token_name else name
            change = ChangeOwner(state.key, held.token, waiter.owner, waiter.lease, wall_ms, label, renewal)
        command: LockCommand = change
        if request is not None and request.kind == REVOKE:
            command = replace(request.command, change=change)
        if not self._propose(state, command, waiter, request):
            return False
        if token_name or SEPARATOR in held.label:
            self._quotas.charge(state, waiter, held, may_fail=command is not change)
        if related:
            self._groups.ending[state] = related
            if waiter is not None:
                add_count(self._groups.grantees, waiter.owner_id, 1)
            if queue is not None:
                self._waiters.unblocked.pop(queue, None)  # `ending` settles it, without an extra iteration
        # An extension overwrites the grant's timestamp, which leaves only the wall clock to measure by.
        self._stats.holds.add(
            (wall_ms - held.granted_wall_ms) * MS if held.renewal else now_ns - held.stamp_ns
        )
        return True

    def _propose_extension(self, state: KeyState, held: LockRecord, request: Request) -> bool:
        """Merge the backlog's extensions, up to the first request that may end `held`, into one command.

        This is safe because each of them arrived before the command. `request` stays first in the backlog.
        """
        backlog = state.backlog
        assert backlog is not None
        before = list(takewhile(lambda other: not _may_end(other, held), backlog))
        merged = [other for other in before if _names_holder(other, held) and not other.session.ended]
        command = Extend(state.key, held.token, max(held.lease, *(other.lease for other in merged)))
        if not self._propose(state, command, None, request):
            return False
        state.in_flight = EXTENDING
        if len(merged) > 1:
            request.merged = tuple(merged[1:])
            for _ in before:
                backlog.popleft()
            backlog.extendleft(r for r in reversed(before) if r is request or not _names_holder(r, held))
        return True

    def _propose(
        self,
        state: KeyState,
        command: LockCommand,
        waiter: Waiter | None,
        request: Request | None,
        reserve: bool = True,
    ) -> bool:
        if type(command) is ChangeOwner:
            size = CHANGE_FIXED + len(command.key) + len(command.name.encode())  # `size_of`, without the call
        else:
            size = size_of(command)
        if not self._proposals.add(command, size, reserve):
            return False
        state.batch = self._proposals.batch
        state.request = request
        state.in_flight = FREEING if waiter is None else GRANTING
        state.grantee = waiter
        if waiter is not None and waiter.owner_id in self._waiters.by_owner:
            self._set_grantee(state, waiter)
        if state.deferred_in is not None:
            self._keys.defer(state, None)
        return True

    def take_over(self, state: KeyState, waiter: Waiter) -> None:
        """Redirect a grant in flight, whose session has ended, to a request with the same owner and lease."""
        self._stats.counters["taken_over"] += 1
        former = state.grantee
        assert former is not None
        self._set_grantee(state, waiter)
        waiter.rank = former.ensure_rank()  # A failed revocation puts the grantee back in the queue.

    def _set_grantee(self, state: KeyState, waiter: Waiter) -> None:
        if waiter.state is not None:
            self._waiters.remove(waiter)
        state.grantee = waiter
        if waiter.owner_id in self._waiters.by_owner and waiter.group is None:
            self._keys.watch(state, waiter.session)

    # --- results

    def applied(self, state: KeyState, command: ChangeOwner | Extend, outcome: int) -> bool:
        """Reply to the requests behind the key's command in flight. Return whether the caller must settle the key."""
        assert state.in_flight, state.key
        assert state.batch.taken_ns >= 0, "applied before it was proposed"
        waiter, request = state.grantee, state.request
        state.in_flight = NOTHING
        state.grantee = state.request = None
        if state.watched is not None:
            self._keys.watch(state, None)
        if self._quotas.charges:
            self._quotas.applied(state)
        succeeded = outcome != NO_EFFECT
        if succeeded and type(command) is ChangeOwner:
            if command.renewal != ANY_RENEWAL:
                self._stats.counters["expired"] += 1
            if self._resends is not None:
                self._resends.forget(command.expect)
        granted = False
        if waiter is not None:
            if waiter.group is not None:
                add_count(self._groups.grantees, waiter.owner_id, -1)
            if succeeded:
                granted = self._deliver(
                    state, waiter, outcome, "handed_over" if command.expect else "granted"
                )
            elif waiter.owner_id in self._cancelled:
                self._replies.timeout(waiter, state.key, "cancelled_waiting")
            elif self._waiters.over_quota(waiter.session, 1):
                self._replies.over_quota(waiter, state.key, "busy_max_waiting")
            else:
                self._waiters.add(state, waiter, age_ns=None)
        if request is not None and request.kind == REVOKE:
            self._stats.counters["revoked"] += succeeded
            request.done(outcome)
        elif request is not None and request.kind == CANCEL:
            request.dequeued |= succeeded
            self._finish_cancel(request)
        elif request is not None:
            self._replies.result(request, succeeded=succeeded)
            for other in request.merged:
                self._replies.result(other, succeeded=succeeded)
        if granted and state.first is not None and self._resends is None:
            # Hot path: after a hand-over, the rest of the queue just waits for the new holder.
            return bool(state.backlog or state.undelivered or state.try_waiter or state.free)
        return not self._keys.drop_if_idle(state)

    def group_applied(self, command: Grant, token: int) -> KeyState:
        """Reply to the grantee of a key set or permit, and return the state of the new record's key."""
        grant = self._groups.applied(command)
        held = self._held.find(grant.key, token)
        assert token != NO_EFFECT, "everything that a grant needs is reserved while it is in flight"
        assert grant.grantee is not None
        grant.key = grant.key if held is None else held.key
        self._deliver(grant, grant.grantee, token, "granted")
        state = self._keys.activate(grant.key)
        state.undelivered = grant.undelivered
        return state

    def _deliver(self, state: KeyState, waiter: Waiter, token: int, reason: str) -> bool:
        """Reply to a grantee, and return whether its grant still holds."""
        held = self._held.get(state.key)
        if held is None or held.token != token:
            self._replies.timeout(waiter, waiter.group.keys[0] if waiter.group else state.key, "void")
            return False
        if self._resends is not None:
            self._resends.granted(token, waiter.session)
        waited_ns = state.batch.taken_ns - waiter.read_ns
        self._stats.waits.add(waited_ns)
        if type(held) is GroupRecord and held.limit:
            self._replies.permit(waiter, held, waited_ns // MS, reason)
        else:
            self._replies.granted(waiter, state.key, token, waited_ns // MS, reason)
        if waiter.session.ended:
            state.undelivered = token
        return True


def _names_holder(request: Request, held: LockRecord) -> bool:
    matches = request.ident == (held.owner if request.kind == CANCEL else held.token)
    return matches and (type(held) is LockRecord or request.session.may_change(held))


def _may_end(request: Request, held: LockRecord) -> bool:
    return request.kind == REVOKE or (request.kind != EXTEND and _names_holder(request, held))
