"""Limits how much client input the node processes per loop iteration.

One poll can find tens of thousands of requests in the sockets. Processing them together would delay heartbeats
and other clients, so input beyond the budget is deferred.

A connection is not read while it has deferred input. Total deferred input is therefore at most `deferred_bytes` plus
`SMALL_READ_BYTES` per connection, plus one record per connection with TLS. Reads shrink under pressure but never
stop, so no connection starves.
"""

from collections import deque
from typing import Protocol

FULL_READ_BYTES = 16 * 1024
"""The largest read, and the most that one backlogged connection may process at a time."""
SMALL_READ_BYTES = 1024
"""The read size once deferred input has reached its limit."""


class Source(Protocol):
    """A connection with deferred input."""

    def deliver(self, limit: int) -> int:
        """Pass up to `limit` deferred bytes to the node, and return how many."""
        ...

    @property
    def backlogged(self) -> bool:
        """Whether deferred input remains."""
        ...


class ReadBudget:
    """The current iteration's input budget and a round-robin queue of connections with deferred input."""

    __slots__ = (
        "_backlog",
        "_full_buffer",
        "_iteration_bytes",
        "_small_buffer",
        "buffer",
        "closed_sources",
        "full_reads",
        "left",
    )

    def __init__(self, iteration_bytes: int, deferred_bytes: int) -> None:
        self._iteration_bytes = iteration_bytes
        self.full_reads = max(1, deferred_bytes // FULL_READ_BYTES)
        """How many connections may defer a full read."""
        self.closed_sources = 0
        """Queued connections that have already closed. They still count against the connection limit."""
        self._full_buffer = memoryview(bytearray(FULL_READ_BYTES))
        self._small_buffer = self._full_buffer[:SMALL_READ_BYTES]
        self.buffer = self._full_buffer
        """The read buffer that all connections share. Each read is copied out before the next one."""
        self.left = iteration_bytes
        """The remaining budget. Whenever some is spent, a flush is pending to restore it."""
        self._backlog: deque[Source] = deque()

    def defer(self, source: Source) -> None:
        """Spend the remaining budget on `source`, and queue it if input remains."""
        if self.left > 0:
            self.left -= source.deliver(self.left)
        if source.backlogged:
            self._backlog.append(source)
            if len(self._backlog) >= self.full_reads:
                self.buffer = self._small_buffer

    def next_iteration(self) -> None:
        """Restore the budget after a flush. Deferred input goes first, or busy clients could starve it."""
        self.left = self._iteration_bytes
        backlog = self._backlog
        if not backlog:
            return
        while backlog and self.left > 0:
            source = backlog.popleft()
            self.left -= source.deliver(min(self.left, FULL_READ_BYTES))
            if source.backlogged:
                backlog.append(source)
        if len(backlog) < self.full_reads:
            self.buffer = self._full_buffer
