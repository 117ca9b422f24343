"""Admission control: the connections that a port may evict, and the rule for choosing one.

The pool only decides; the caller does the I/O. Times are seconds on any monotonic clock.
"""

import math
from collections import OrderedDict
from typing import Any

from ticketing.server.shell.net.listener import network_of


class PendingConnection:
    """A connection's entry in the pool."""

    __slots__ = ("group", "in_pool", "owner", "progress_s", "source")

    def __init__(self, source: str, owner: Any = None) -> None:
        self.source = source
        """The remote address without its port."""
        self.group = network_of(source)
        """Connections of one group evict each other first. Change it only outside the pool."""
        self.owner = owner
        """The connection or link to close on eviction."""
        self.progress_s = 0.0
        """When it entered or last completed a handshake step. Partial input does not count."""
        self.in_pool = False


class AdmissionPool:
    """The connections of one port that are not protected, such as the unauthenticated ones.

    The victim is the oldest stalled connection of the largest group, so a flood evicts its own connections.
    """

    def __init__(
        self, *, total: float = math.inf, per_group: float = math.inf, stalled_s: float = 0.0
    ) -> None:
        """`arrive` enforces `total` and `per_group`. A connection has stalled after `stalled_s` without progress."""
        self._total = total
        self._per_group = per_group
        self._stalled_s = stalled_s
        self._groups: dict[str, OrderedDict[PendingConnection, None]] = {}
        """Each group in order of entry."""
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def arrive(self, entry: PendingConnection, now: float) -> tuple[bool, PendingConnection | None]:
        """Return whether the connection is accepted, and an evicted connection that the caller must close."""
        victim = None
        own_full = len(self._groups.get(entry.group, ())) >= self._per_group
        if own_full or self._count >= self._total:
            victim = (
                self.oldest(entry.group, now - self._stalled_s) if own_full else self.victim(entry.group, now)
            )
            if victim is None:
                return False, None
            self.leave(victim)
        self.enter(entry, now)
        return True, victim

    def enter(self, entry: PendingConnection, now: float) -> None:
        """Add a connection without checking the limits. One that is in the pool keeps its position."""
        if not entry.in_pool:
            entry.in_pool, entry.progress_s = True, now
            if entry.group not in self._groups:
                self._groups[entry.group] = OrderedDict()
            self._groups[entry.group][entry] = None
            self._count += 1

    def leave(self, entry: PendingConnection) -> None:
        """Remove a connection that has authenticated, was refused or has closed. Idempotent."""
        if entry.in_pool:
            entry.in_pool = False
            del self._groups[entry.group][entry]
            if not self._groups[entry.group]:
                del self._groups[entry.group]
            self._count -= 1

    def note_progress(self, entry: PendingConnection, now: float) -> None:
        """Record progress: the first TLS record is complete, or the handshake has started or finished."""
        entry.progress_s = now

    def victim(self, group: str, now: float) -> PendingConnection | None:
        """Return the connection that must give way to a new one of `group`, if any has stalled."""
        stalled = filter(None, (self.oldest(each, now - self._stalled_s) for each in self._groups))
        return max(
            stalled,
            key=lambda entry: (len(self._groups[entry.group]) + (entry.group == group), -entry.progress_s),
            default=None,
        )

    def oldest(self, group: str, until_s: float) -> PendingConnection | None:
        """Return a group's oldest connection that has made no progress after `until_s`."""
        return next((entry for entry in self._groups.get(group, ()) if entry.progress_s <= until_s), None)

    def first(self, group: str) -> PendingConnection | None:
        """Return the connection that entered a group first."""
        return self.oldest(group, math.inf)
