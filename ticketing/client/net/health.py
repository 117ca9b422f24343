"""The one rule for whether a connection can be trusted to deliver a request.

A NAT or firewall can drop a connection without telling either side, and the process can be frozen for any time.
Only reading bytes counts as proof of life. See design/specification.md#dead-connections-and-frozen-processes.
"""

from __future__ import annotations

from ticketing.units import SECOND

DOUBT_NS = 4 * SECOND
"""A session that is silent for this long has missed a keep-alive, because servers write at least every 3 s."""
SILENCE_NS = 10 * SECOND
"""Close a session that is silent for this long."""


class Health:
    """What the client knows about one connection. Only the thread that is using the socket may change it."""

    __slots__ = ("_looked_ns", "_needs_reply_until_ns", "heard_ns", "trusted_until_ns")

    def __init__(self) -> None:
        self.heard_ns = 0
        """When a read last returned bytes."""
        self.trusted_until_ns = 0
        """Acquires may be sent before this time. 0 while the session is in doubt."""
        self._looked_ns = 0
        self._needs_reply_until_ns = 0

    @property
    def in_doubt(self) -> bool:
        """Whether the connection may be dead."""
        return not self.trusted_until_ns

    def confirm(self, now: int) -> None:
        """Record input that is certainly recent, such as the end of the handshake."""
        self.heard_ns, self.trusted_until_ns = now, now + DOUBT_NS

    def heard(self, now: int, data: bytes) -> None:
        """Record any other input."""
        # Bytes that waited in the socket during a freeze may be older than the connection's death.
        recent = now < max(self.heard_ns, self._looked_ns) + DOUBT_NS
        # Keep-alives prove only one direction. They suffice later, in case no replacement can be opened.
        convincing = now >= self._needs_reply_until_ns or bool(data.strip(b"\n"))
        self.heard_ns = now
        self.trusted_until_ns = now + DOUBT_NS if recent and convincing else 0
        if convincing:
            self._needs_reply_until_ns = 0

    def heard_in_focus(self, now: int, data: bytes) -> None:
        """Like `heard`, but leave a new doubt for the next `check` to find, because a doubt starts a dial."""
        self.heard(now, data)
        self.trusted_until_ns = self.trusted_until_ns or now

    def doubt_at_next_check(self) -> None:
        """Record that the latest input was old, but leave the connection to the calls that wait for it already."""
        self.trusted_until_ns = self.heard_ns

    def check(self, now: int) -> None:
        """Doubt the connection if a keep-alive is missing."""
        if now >= self.trusted_until_ns:
            self.trusted_until_ns = 0

    def looked(self, now: int) -> None:
        """Like `check`, when the socket has just been read. Whatever arrives next is recent."""
        self._looked_ns = now
        self.check(now)

    def attempt_timed_out(self, now: int) -> None:
        """Doubt the connection, because its node has not answered a request in time."""
        self.trusted_until_ns, self._needs_reply_until_ns = 0, now + DOUBT_NS
