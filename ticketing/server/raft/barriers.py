"""Read barriers: a majority confirms leadership in a round that began after the request (thesis 6.4)."""

from collections import deque


class Barriers:
    """Pending barriers. They complete in order, because their rounds and indexes never decrease."""

    __slots__ = ("pending",)

    def __init__(self) -> None:
        self.pending: deque[tuple[int, int, int]] = deque()

    def begin(self, barrier_id: int, round_: int, index: int) -> int:
        """Wait for a majority to acknowledge `round_` and for `index` to be applied. Return the barrier's id.

        A pending barrier with the same conditions is reused, so one serves a whole iteration.
        """
        if self.pending and self.pending[-1][1:] == (round_, index):
            return self.pending[-1][0]
        self.pending.append((barrier_id, round_, index))
        return barrier_id

    def complete(self, round_: int, applied_index: int) -> list[int]:
        """Remove and return the barriers whose conditions are met."""
        done: list[int] = []
        pending = self.pending
        while pending and pending[0][1] <= round_ and pending[0][2] <= applied_index:
            done.append(pending.popleft()[0])
        return done

    def drop(self) -> list[int]:
        """Remove and return all barriers, when leadership ends."""
        lost = [barrier_id for barrier_id, _, _ in self.pending]
        self.pending.clear()
        return lost
