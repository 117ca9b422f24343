"""Counts grants that arrive out of request order."""

from __future__ import annotations

from collections import deque


class Order:
    """The waiting requests of one key, in sending order."""

    def __init__(self) -> None:
        self._waiting: deque[int] = deque()
        self._asked = 0
        self.overtaken = 0
        """Grants that came while an earlier request of the key still waited."""

    def asked(self) -> int:
        """Register a request that is about to be sent, and return its number."""
        number = self._asked
        self._asked = number + 1
        self._waiting.append(number)
        return number

    def granted(self, number: int) -> None:
        """Record the grant of a request."""
        if self._waiting[0] == number:
            self._waiting.popleft()
        else:
            self._waiting.remove(number)
            self.overtaken += 1
