"""Completes cancels after their log entry has been applied."""

from collections import deque

from ticketing.server.locks.manager.granting.next_waiter import QueueFronts
from ticketing.server.locks.manager.output.proposals import ProposalBuffer
from ticketing.server.locks.manager.queues.wait_queue import WaitQueues
from ticketing.server.locks.manager.records import ActiveKey, Request
from ticketing.server.locks.table.cancelled_owners import CancelledOwners

REMOVALS_PER_SLICE = 2_000
CANCELS_PER_TOKEN = 8_192


class Cancellations:
    """Removes the waiters of cancelled owners in slices. One owner can have any number of waiters."""

    def __init__(self, waiters: WaitQueues, proposals: ProposalBuffer, fronts: QueueFronts) -> None:
        self.unfinished: deque[list[Request]] = deque()
        """The requests of each applied cancel command whose owners may still have waiters."""
        self.in_flight = proposals.cancelling
        """The owner ids whose cancel has been received and has not finished."""
        self.by_token_name: dict[str, CancelledOwners] = {}
        """This term's latest cancels. Unlike in the table's list, one token cannot evict another's."""
        self._waiters = waiters
        self._proposals = proposals
        self._fronts = fronts
        self._dequeued: set[tuple[int, bytes]] = set()  # (owner, key), for the oldest unfinished command
        self._removals_left = REMOVALS_PER_SLICE

    def begin_slice(self) -> None:
        """Renew the allowance for removing waiters."""
        self._removals_left = REMOVALS_PER_SLICE

    def applied(self) -> None:
        """Start on the cancel command that the table has just applied."""
        self.unfinished.append(self._proposals.pop_applied_cancels())

    def advance(self, touched: dict[ActiveKey, None]) -> list[Request]:
        """Reply `T` to cancelled waiters and add their keys to `touched`.

        Returns:
            The cancels of the oldest command once its owners have no waiters left, otherwise nothing.

        """
        if not self.unfinished:
            return []
        for request in self.unfinished[0]:
            for waiter in self._waiters.of_owner(request.owner_id, self._removals_left):
                self._removals_left -= 1
                state = self._fronts.time_out(waiter, "cancelled_waiting")
                for key in waiter.group.keys if waiter.group else (state.key,):
                    self._dequeued.add((request.owner_id, key))
                touched[state] = None
            if request.owner_id in self._waiters.by_owner:
                return []
        for request in self.unfinished[0]:
            name = request.session.rights.name
            if name not in self.by_token_name:
                self.by_token_name[name] = CancelledOwners(CANCELS_PER_TOKEN)
            self.by_token_name[name].add(request.owner_id)
            self._proposals.finish_cancel(request.owner_id)
            request.dequeued = (request.owner_id, request.key) in self._dequeued
        self._dequeued.clear()
        return self.unfinished.popleft()
