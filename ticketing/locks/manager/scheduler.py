"""Chooses the next command for a key, and replies when that command is applied."""

from __future__ import annotations

from collections import deque
from itertools import takewhile
from typing import Final

from ticketing.locks.codec import size_of
from ticketing.locks.commands import ANY_RENEWAL, ChangeOwner, Extend, LockCommand, Revoke
from ticketing.locks.manager import keystate
from ticketing.locks.manager.active_keys import ActiveKeys
from ticketing.locks.manager.barriers import BarrierQueue
from ticketing.locks.manager.keystate import CANCEL, EXTEND, REVOKE, KeyState, Request, Waiter
from ticketing.locks.manager.proposals import ProposalBuffer
from ticketing.locks.manager.replies import Replies
from ticketing.locks.manager.resend import Resends
from ticketing.locks.manager.session import NO_SESSION
from ticketing.locks.manager.stats import LockStats
from ticketing.locks.manager.wait_queue import WaitQueues
from ticketing.locks.table.record import LockRecord
from ticketing.locks.table.table import NO_EFFECT, LockTable
from ticketing.units import MS

SKIPS_PER_SLICE = 1_000
"""How many dead waiters (disconnected, timed out or cancelled) one slice passes over, across all queues."""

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
        self._stats = stats
        self._skips_left = SKIPS_PER_SLICE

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
        if state.in_flight != keystate.NOTHING:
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
                elif resends is not None and state.first is not None:
                    resends.collect(state, held, now_ns)
                break
            if not progressed:
                keys.defer(state, keys.deferred_ends)
                break
        waiter = state.try_waiter
        if waiter is not None:
            # A try-acquire has now had its one attempt, unless only the budget stopped it.
            if state.in_flight or held is not None:
                self.time_out(waiter, "not_free")
            elif not self.gate_open:
                self._replies.busy(waiter, self._waiters.remove(waiter).key, "busy_clock")
        if state.free != (held is None):
            keys.set_free(state, held is None)
        if not state.in_flight:
            keys.drop_if_idle(state)

    def enqueue(self, request: Request) -> KeyState:
        """Append a request to its key's backlog, and return the state for the caller to settle."""
        state = self._keys.activate(request.key)
        if state.backlog is None:
            state.backlog = deque()
        state.backlog.append(request)
        return state

    def head(self, state: KeyState, now_ns: int) -> Waiter | None:
        """Return the first waiter that is connected, within its wait and not cancelled; or None, or UNDECIDED.

        Disconnected and timed-out waiters are removed on the way.
        """
        waiter = state.first
        while waiter is not None:
            ended = waiter.session.ended
            if not ended and waiter.due_ns > now_ns and waiter.owner not in self._proposals.cancelling:
                return waiter
            if not self._skips_left:
                return UNDECIDED
            self._skips_left -= 1
            behind = waiter.behind
            if ended:
                self._waiters.remove(waiter)
            elif waiter.due_ns <= now_ns:
                self.time_out(waiter, "timeout")
            waiter = behind
        return None

    def live_try_waiter(self, state: KeyState) -> Waiter | None:
        """Return the key's try-acquire, first removing it if its session has ended."""
        if state.try_waiter is not None and state.try_waiter.session.ended:
            self._waiters.remove(state.try_waiter)
        return state.try_waiter

    def time_out(self, waiter: Waiter, reason: str) -> KeyState:
        """Remove a waiter, reply `T`, and return its key's state."""
        state = self._waiters.remove(waiter)
        self._replies.timeout(waiter, state.key, reason)
        return state

    def _release_undelivered(self, state: KeyState, held: LockRecord | None, now_ns: int) -> bool:
        if (
            held is not None
            and held.token == state.undelivered
            and (self._resends is None or not self._resends.reclaim(state, held, now_ns))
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
        if held is not None and _names_holder(request, held):
            if request.kind == EXTEND:
                return self._propose_extension(state, held, request)
            return self.propose_end(state, held, request, now_ns)
        if request.kind == REVOKE:
            # A revocation that does not match is still logged, so that every node remembers its id.
            return self._propose(state, request.command, None, request)
        if request.kind == CANCEL:
            self._replies.result(request, succeeded=request.dequeued)
        else:
            self._barriers.add(request)
        return True

    def _grant_next(self, state: KeyState, now_ns: int) -> None:
        waiter = self.live_try_waiter(state)
        if waiter is None or waiter.owner in self._proposals.cancelling:
            waiter = self.head(state, now_ns) if self.gate_open else state.first
        if waiter is None:
            return
        if waiter is UNDECIDED or not self.gate_open or not self.propose_grant(state, waiter):
            self._keys.defer(state, self._keys.deferred_grants)

    # --- proposing; each method returns False if the command has to wait

    def propose_grant(self, state: KeyState, waiter: Waiter) -> bool:
        """Propose to grant a free key. The clock gate must be open."""
        wall_ms = self._proposals.wall_ms
        command = ChangeOwner(state.key, 0, waiter.owner, waiter.lease, wall_ms, waiter.session.name)
        return self._propose(state, command, waiter, None, reserve=False)

    def propose_end(
        self,
        state: KeyState,
        held: LockRecord,
        request: Request | None,
        now_ns: int,
        renewal: int = ANY_RENEWAL,
    ) -> bool:
        """Propose one command that ends `held` and grants the key to the head of the queue, if there is one."""
        waiter = self.head(state, now_ns) if self.gate_open and state.first is not None else None
        if waiter is UNDECIDED:
            return False
        wall_ms = self._proposals.wall_ms
        if waiter is None:
            change = ChangeOwner(state.key, held.token, renewal=renewal)
        else:
            name = waiter.session.name
            change = ChangeOwner(state.key, held.token, waiter.owner, waiter.lease, wall_ms, name, renewal)
        command: LockCommand = change
        if request is not None and request.kind == REVOKE:
            command = Revoke(request.command.command_id, change, request.command.who, request.command.why)
        if not self._propose(state, command, waiter, request):
            return False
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
        state.in_flight = keystate.EXTENDING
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
        if not self._proposals.add(command, size_of(command), reserve):
            return False
        state.batch = self._proposals.batch
        state.request = request
        state.in_flight = keystate.FREEING if waiter is None else keystate.GRANTING
        if waiter is not None:
            self._set_grantee(state, waiter)
        if state.deferred_in is not None:
            self._keys.defer(state, None)
        return True

    def take_over(self, state: KeyState, waiter: Waiter) -> None:
        """Redirect a grant in flight, whose session has ended, to a request with the same owner and lease."""
        self._stats.counters["taken_over"] += 1
        self._set_grantee(state, waiter)

    def _set_grantee(self, state: KeyState, waiter: Waiter) -> None:
        if waiter.state is not None:
            self._waiters.remove(waiter)
        state.grantee = waiter
        if waiter.owner in self._waiters.by_owner:
            self._keys.watch(state, waiter.session)

    # --- results

    def applied(self, state: KeyState, command: ChangeOwner | Extend, outcome: int) -> None:
        """Reply to the requests behind the key's command in flight. The caller then settles or drops the key."""
        assert state.in_flight, state.key
        assert state.batch.taken_ns >= 0, "applied before it was proposed"
        waiter, request = state.grantee, state.request
        state.in_flight = keystate.NOTHING
        state.grantee = state.request = None
        if state.watched is not None:
            self._keys.watch(state, None)
        succeeded = outcome != NO_EFFECT
        if succeeded and isinstance(command, ChangeOwner):
            if command.renewal != ANY_RENEWAL:
                self._stats.counters["expired"] += 1
            if self._resends is not None:
                self._resends.forget(command.expect)
        if waiter is not None:
            if succeeded:
                self._deliver(state, waiter, outcome, "handed_over" if command.expect else "granted")
            elif waiter.owner in self._cancelled:
                self._replies.timeout(waiter, state.key, "cancelled_waiting")
            else:
                self._waiters.add(state, waiter, front=True)
        if request is not None and request.kind == REVOKE:
            self._stats.counters["revoked"] += succeeded
            request.done(outcome)
        elif request is not None:
            self._replies.result(request, succeeded=succeeded or request.dequeued)
            for other in request.merged:
                self._replies.result(other, succeeded=succeeded)

    def _deliver(self, state: KeyState, waiter: Waiter, token: int, reason: str) -> None:
        held = self._held.get(state.key)
        if held is None or held.token != token:
            self._replies.timeout(waiter, state.key, "void")
            return
        if self._resends is not None:
            self._resends.granted(token, waiter.session)
        waited_ns = state.batch.taken_ns - waiter.read_ns
        self._stats.waits.add(waited_ns)
        self._replies.granted(waiter, state.key, token, waited_ns // MS, reason)
        if waiter.session.ended:
            state.undelivered = token


def _names_holder(request: Request, held: LockRecord) -> bool:
    return request.ident == (held.owner if request.kind == CANCEL else held.token)


def _may_end(request: Request, held: LockRecord) -> bool:
    return request.kind == REVOKE or (request.kind != EXTEND and _names_holder(request, held))
