"""Disposes of open requests when leadership ends. See design/specification.md#sessions."""

from collections.abc import Iterator
from itertools import islice

from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import REVOKE, ActiveKey, Request

LOST = -2
"""The outcome of a revocation that was not applied before leadership ended. It can be retried with the same id."""


class StepDown:
    """Replies `V` to acquires that were never proposed, and lists the sessions with any other open request."""

    def __init__(
        self, states: Iterator[ActiveKey], waiters: WaitQueues, replies: Replies, others: list[Request]
    ) -> None:
        self.stranded = dict.fromkeys(request.session for request in others)
        self.more = True
        # No state is created or dropped any more, so the iterator stays valid between slices.
        self._states = states
        self._waiters = waiters
        self._replies = replies

    def advance(self, limit: int) -> None:
        """Handle at most `limit` items: first the active keys, then the waiters."""
        for state in islice(self._states, limit):
            limit -= 1
            self._abandon(state)
        for waiter in self._waiters.some(limit):
            self._replies.not_leading(waiter, self._waiters.remove(waiter).key)
        self.more = not limit or self._waiters.count > 0

    def _abandon(self, state: ActiveKey) -> None:
        state.deferred_in = None  # breaks a reference cycle
        if state.grantee is not None:
            if state.batch.taken_ns < 0:
                group = state.grantee.group
                self._replies.not_leading(state.grantee, group.keys[0] if group else state.key)
            else:
                self.stranded[state.grantee.session] = None
        requests = list(state.backlog or ())
        if state.request is not None:
            requests += (state.request, *state.request.merged)
        for request in requests:
            if request.kind == REVOKE:
                request.done(LOST)
            else:
                self.stranded[request.session] = None
