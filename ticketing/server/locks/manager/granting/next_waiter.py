"""Finds the front of a key's queue, and removes the waiters that can no longer be granted."""

from typing import Final

from ticketing.common.units import MS
from ticketing.protocol import frames
from ticketing.server.locks.manager.controls import ControlIndex
from ticketing.server.locks.manager.granting.lost_clients import LostClients
from ticketing.server.locks.manager.in_flight.held_quotas import HeldQuotas
from ticketing.server.locks.manager.output.barriers import BarrierQueue
from ticketing.server.locks.manager.output.proposals import ProposalBuffer
from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.queues.renewals import Renewals
from ticketing.server.locks.manager.queues.rush import Rush
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import TIMEOUT, ActiveKey, Request, Waiter
from ticketing.server.locks.manager.session import NO_SESSION, PROBED, SILENT
from ticketing.server.locks.table.record import LockRecord

CONFIRMED_NS: Final = 50 * MS
"""A majority's answer vouches for the timeouts of this long, so that a rush needs no barriers."""
SKIPS_PER_SLICE = 1_000
"""How many waiters (disconnected, timed out, cancelled, silent or over quota) one slice passes over, in all queues."""

UNDECIDED: Final = Waiter(NO_SESSION, 0, 0, 0, 0, 0)
"""Returned by `head` when the slice has no skips left. A release then waits, since it must go straight to the head."""


class QueueFronts:
    """A waiter is *live* while it is connected, within its wait, not being cancelled, and within its quota."""

    def __init__(
        self,
        controls: ControlIndex,
        renewals: Renewals,
        waiters: WaitQueues,
        proposals: ProposalBuffer,
        quotas: HeldQuotas,
        replies: Replies,
        barriers: BarrierQueue,
        rush: Rush,
        lost: LostClients,
    ) -> None:
        self._controls = controls
        self._renewals = renewals
        self._waiters = waiters
        self._cancelling = proposals.cancelling
        self._quotas = quotas
        self._replies = replies
        self._barriers = barriers
        self._rush = rush
        self._lost = lost
        self._skips_left = SKIPS_PER_SLICE

    def begin_slice(self) -> None:
        """Renew the allowance for skipping dead waiters."""
        self._skips_left = SKIPS_PER_SLICE

    def head(self, state: ActiveKey, now_ns: int, ending: LockRecord | None = None) -> Waiter | None:
        """Return the first live waiter of the queue; or None, or UNDECIDED.

        Waiters that are disconnected, timed out or over quota are removed on the way, and cancelled ones are ignored.
        Those of a silent client move to the back. `ending` is the grant that would be handed over.
        """
        waiter = state.first
        while waiter is not None:
            session = waiter.session
            # `_is_waiting`, without the call.
            live = not session.ended and waiter.due_ns > now_ns and waiter.owner_id not in self._cancelling
            silent = live and session.liveness == SILENT and self._lost.doubts(state, session)
            if silent:
                if self._waiters.skipped.includes(waiter):
                    return None
            elif live and (session.rights.max_held is None or self._quotas.allows(waiter, ending)):
                return waiter
            if self._skips_left <= 0:
                return UNDECIDED
            self._skips_left -= waiter.key_count
            behind = waiter.behind
            if silent:
                self._lost.skip(waiter, state, now_ns)
            elif live:
                self._refuse_over_quota(waiter)
            elif session.ended:
                self._waiters.remove(waiter)
            elif waiter.due_ns <= now_ns and not (
                session.liveness >= PROBED and self._lost.is_doubted(waiter)
            ):
                self.wait_over(waiter, now_ns)  # A doubted waiter gets its last chance from the timer.
            waiter = behind
        return None

    def first(self, state: ActiveKey, now_ns: int, ending: LockRecord | None = None) -> Waiter | None:
        """Like `head`, but a try-acquire goes first. It found the queue empty, so only a returning waiter is older."""
        waiter = self.live_try_waiter(state)
        if waiter is None or waiter.owner_id in self._cancelling:
            return self.head(state, now_ns, ending)
        if state.first is not None and state.first.rank < waiter.rank:
            older = self.head(state, now_ns, ending)
            if older is not None and (older is UNDECIDED or older.rank < waiter.rank):
                self.time_out(waiter, "not_free")
                return older
        return waiter

    def live_try_waiter(self, state: ActiveKey) -> Waiter | None:
        """Return the key's try-acquire, first removing it if its session has ended or it is over quota."""
        if state.try_waiter is not None and state.try_waiter.session.ended:
            self._waiters.remove(state.try_waiter)
        elif state.try_waiter is not None and not self._quotas.allows(state.try_waiter):
            self._refuse_over_quota(state.try_waiter)
        return state.try_waiter

    def check_live(self, waiter: Waiter, now_ns: int) -> bool:
        """Return whether a waiter anywhere in a queue is live. One that is over quota is refused."""
        if waiter.state is None or not self._is_waiting(waiter, now_ns):
            return False
        if self._quotas.allows(waiter):
            return True
        self._refuse_over_quota(waiter)
        return False

    def _is_waiting(self, waiter: Waiter, now_ns: int) -> bool:
        return not waiter.session.ended and waiter.due_ns > now_ns and waiter.owner_id not in self._cancelling

    def _refuse_over_quota(self, waiter: Waiter) -> None:
        self._replies.over_quota(waiter, self._waiters.remove(waiter).key, "busy_max_held")

    def refuse(self, waiter: Waiter, reason: str) -> None:
        """Remove a waiter and reply `B`."""
        self._replies.busy(waiter, self._waiters.remove(waiter).key, reason)

    def refuse_unfit(self, waiter: Waiter) -> None:
        """Remove a waiter whose pool is gone, or has become too small for it."""
        self._replies.never_fits(waiter, self._waiters.remove(waiter).key)

    def wait_over(self, waiter: Waiter, now_ns: int) -> ActiveKey:
        """Time a waiter out. After the longest wait it may ask again, so its queue position is kept."""
        assert waiter.state is not None
        if not self._controls.paused_key(waiter, waiter.state.key):  # A pause is no sign of a rush.
            self._rush.gave_up(waiter, now_ns)
        may_renew = waiter.op == frames.W and waiter.has_longest_wait and not waiter.session.ended
        if may_renew and not self._waiters.skipped.includes(waiter):
            self._renewals.keep(waiter, now_ns)
        if waiter.holds is None or now_ns - self._barriers.confirmed_ns <= CONFIRMED_NS:
            return self.time_out(waiter, "timeout")
        # A client that sends options may make no leader check of its own, so `T` must not hide an outage.
        state = self._waiters.remove(waiter)
        request = Request(TIMEOUT, waiter.session, waiter.owner, state.key)
        request.waiter = waiter
        self._barriers.add(request)
        return state

    def time_out(self, waiter: Waiter, reason: str) -> ActiveKey:
        """Remove a waiter, reply `T`, and return its key's state."""
        state = self._waiters.remove(waiter)
        self._replies.timeout(waiter, state.key, reason)
        return state
