"""What the desks of this process have counted, one lead after another."""

from __future__ import annotations

from ticketing.locks.manager.durations import Durations
from ticketing.locks.manager.manager import LockManager
from ticketing.locks.manager.stats import new_counters


class LockFigures:
    """Lent to each desk, so that what is shown never falls while the process lives."""

    __slots__ = ("counters", "holds", "waits")

    def __init__(self) -> None:
        self.counters = new_counters()
        """By reason, see `ticketing.locks.manager.stats`."""
        self.waits = Durations()
        self.holds = Durations()

    def lend(self, desk: LockManager) -> None:
        """This desk counts here from now on."""
        desk.counters = self.counters
        desk.waits = self.waits
        desk.holds = self.holds
