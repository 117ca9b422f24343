"""Routes releases, extensions, cancels and revocations to the key that stores their grant."""

from collections import deque

from ticketing.server.locks.manager.output.barriers import BarrierQueue
from ticketing.server.locks.manager.output.replies import Replies
from ticketing.server.locks.manager.queues.active_keys import ActiveKeys
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import CANCEL, ActiveKey, Request
from ticketing.server.locks.table.index import HeldKeys
from ticketing.server.locks.table.record import LockRecord


class Backlogs:
    """Fills each `ActiveKey.backlog`, and answers the requests that name no holder."""

    def __init__(
        self, held: HeldKeys, keys: ActiveKeys, waiters: WaitQueues, barriers: BarrierQueue, replies: Replies
    ) -> None:
        self._held = held
        self._keys = keys
        self._waiters = waiters
        self._barriers = barriers
        self._replies = replies

    def enqueue(self, request: Request) -> ActiveKey:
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

    def answer_unmatched(self, request: Request) -> None:
        """Handle a release, extension or cancel that does not name the holder of the key that it waited on."""
        if request.kind == CANCEL:
            self.finish_cancel(request)
        else:
            self._barriers.add(request)

    def finish_cancel(self, request: Request) -> None:
        """Reply to a cancel, unless its owner was reused and holds another permit that must end first."""
        if request.key in self._held.semaphores and self.target(request):
            self._waiters.unblocked[self.enqueue(request)] = None
        else:
            self._replies.result(request, succeeded=request.dequeued)


def names_holder(request: Request, held: LockRecord) -> bool:
    """Return whether a request names this grant, and may change it."""
    matches = request.ident == held.owner if request.kind == CANCEL else request.ident == held.token
    return matches and (held.plain or request.session.may_change(held))
