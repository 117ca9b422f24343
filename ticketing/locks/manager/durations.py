"""Previous import path of the histogram."""

from ticketing.locks.manager.stats import BOUNDS_S, Durations

__all__ = ["BOUNDS_S", "Durations"]
