"""Indexes the nested requests, whose callers hold other grants. `granting.nested_requests` searches them."""

from collections import OrderedDict

from ticketing.protocol.fields import HOLDS_MAX
from ticketing.server.locks.counts import add_count
from ticketing.server.locks.manager.records import ActiveKey, Waiter

CARRIED_MAX = 4_096
"""The most calls whose rounds of passing are remembered between two of their requests."""


class NestedIndex:
    """The queued nested requests, and how often they have passed each waiter."""

    def __init__(self) -> None:
        self.by_held_token: dict[int, dict[Waiter, None]] = {}
        """Nested requests by each fencing token that their caller holds."""
        self.holding_more: dict[Waiter, None] = {}
        """Nested requests that name as many grants as fit, so that their caller may hold others too."""
        self.count_on: dict[ActiveKey, int] = {}
        """The number of nested requests in each queue that has any."""
        self.passed: dict[Waiter, tuple[int, int]] = {}
        """How many rounds a request has been passed for, and the first fencing token of the last."""
        self._carried: OrderedDict[tuple[bytes, int], tuple[int, int]] = OrderedDict()
        """The `passed` entries of calls that may ask again, by first key and `first_us`."""

    def add(self, state: ActiveKey, waiter: Waiter, holds: tuple[int, ...]) -> None:
        """Index a request on its first key."""
        add_count(self.count_on, state, 1)
        for token in holds:
            self.by_held_token.setdefault(token, {})[waiter] = None
        if len(holds) >= HOLDS_MAX:
            self.holding_more[waiter] = None

    def remove(self, state: ActiveKey, waiter: Waiter, holds: tuple[int, ...]) -> None:
        """Undo `add`."""
        add_count(self.count_on, state, -1)
        self.holding_more.pop(waiter, None)
        for token in set(holds):
            del self.by_held_token[token][waiter]
            if not self.by_held_token[token]:
                del self.by_held_token[token]

    def save_rounds(self, state: ActiveKey, waiter: Waiter) -> None:
        """Remember the rounds of a passed waiter that leaves the queue, because its call may ask again."""
        self._carried[state.key, waiter.first_us] = self.passed.pop(waiter)
        if len(self._carried) > CARRIED_MAX:
            self._carried.popitem(last=False)

    def restore_rounds(self, state: ActiveKey, waiter: Waiter) -> None:
        """Give a returning waiter the rounds of its call's previous request."""
        if self._carried and (rounds := self._carried.pop((state.key, waiter.first_us), None)):
            self.passed[waiter] = rounds
