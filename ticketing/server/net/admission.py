"""Admission control: the bounded pool of unauthenticated connections.

The pool only decides which connection to evict and which TLS handshake may start; the caller does the I/O. Times
are seconds on any monotonic clock.

A TLS handshake counts as running only once its first record is complete. A client that merely connects, or sends
half a record, therefore blocks no other handshake.
"""

from __future__ import annotations

from typing import Any

from ticketing.server.net.listener import network_of
from ticketing.server.settings import ShellLimits


class PendingConnection:
    """One unauthenticated connection."""

    __slots__ = ("in_pool", "network", "owner", "progress_s", "source")

    def __init__(self, source: str) -> None:
        self.source = source
        """The remote address without its port."""
        self.network = network_of(source)
        """The key for the per-source limit."""
        self.owner: Any = None
        """The connection or link to close on eviction."""
        self.progress_s = 0.0
        """When it arrived or last completed a handshake step. Partial input does not count."""
        self.in_pool = False


class Admission:
    """The pool of unauthenticated connections.

    Invariants: it holds at most `unauthenticated` connections, at most `unauthenticated_per_source` from one
    source, and runs at most `tls_handshakes` handshakes. Every running or waiting handshake is in the pool.
    """

    def __init__(self, limits: ShellLimits) -> None:
        self._limits = limits
        self._by_network: dict[str, dict[PendingConnection, None]] = {}
        self._pool: dict[PendingConnection, None] = {}
        """In order of arrival."""
        self._running: dict[PendingConnection, None] = {}
        """Running TLS handshakes, oldest first."""
        self._waiting: dict[PendingConnection, None] = {}
        """TLS handshakes that are ready to start, oldest first."""

    def __len__(self) -> int:
        return len(self._pool)

    @property
    def congested(self) -> bool:
        """Whether so many handshakes are waiting that new connections should stay in the kernel's backlog."""
        return len(self._waiting) >= self._limits.tls_handshakes

    @property
    def waiting_count(self) -> int:
        """The number of TLS handshakes that are ready to start."""
        return len(self._waiting)

    def arrive(self, pool_entry: PendingConnection, now: float) -> tuple[bool, PendingConnection | None]:
        """Return whether the connection is accepted, and an evicted connection that the caller must close."""
        limits = self._limits
        of_source = self._by_network.get(pool_entry.network)
        victim: PendingConnection | None = None
        if of_source is not None and len(of_source) >= limits.unauthenticated_per_source:
            victim = self._oldest_silent(of_source, now)
        elif len(self._pool) >= limits.unauthenticated:
            victim = self._oldest_silent(self._pool, now)
        else:
            self._enter(pool_entry, now)
            return True, None
        if victim is None:
            return False, None
        self.leave(victim)
        self._enter(pool_entry, now)
        return True, victim

    def note_progress(self, pool_entry: PendingConnection, now: float) -> None:
        """Record progress: the first TLS record is complete, or the handshake has started or finished."""
        pool_entry.progress_s = now

    def leave(self, pool_entry: PendingConnection) -> None:
        """Remove a connection that has authenticated, was refused or has closed. Idempotent."""
        if not pool_entry.in_pool:
            return
        pool_entry.in_pool = False
        del self._pool[pool_entry]
        of_source = self._by_network[pool_entry.network]
        del of_source[pool_entry]
        if not of_source:
            del self._by_network[pool_entry.network]
        self._waiting.pop(pool_entry, None)
        self._running.pop(pool_entry, None)

    def handshake_ready(self, pool_entry: PendingConnection) -> None:
        """Queue the connection's TLS handshake."""
        assert pool_entry.in_pool
        assert pool_entry not in self._running
        self._waiting[pool_entry] = None

    def next_handshake(self, now: float) -> tuple[PendingConnection | None, PendingConnection | None]:
        """Return the handshake that may start now, and a stalled one that the caller must close to allow it."""
        if not self._waiting:
            return None, None
        victim: PendingConnection | None = None
        if len(self._running) >= self._limits.tls_handshakes:
            victim = self._oldest_silent(self._running, now)
            if victim is None:
                return None, None
            self.leave(victim)
        pool_entry = next(iter(self._waiting))
        del self._waiting[pool_entry]
        self._running[pool_entry] = None
        return pool_entry, victim

    def handshake_done(self, pool_entry: PendingConnection) -> None:
        """Free the connection's handshake slot, whatever the outcome."""
        self._running.pop(pool_entry, None)

    def _enter(self, pool_entry: PendingConnection, now: float) -> None:
        pool_entry.progress_s = now
        pool_entry.in_pool = True
        self._pool[pool_entry] = None
        self._by_network.setdefault(pool_entry.network, {})[pool_entry] = None

    def _oldest_silent(self, among: dict[PendingConnection, None], now: float) -> PendingConnection | None:
        latest = now - self._limits.silent_s
        for pool_entry in among:
            if pool_entry.progress_s < latest:
                return pool_entry
        return None
