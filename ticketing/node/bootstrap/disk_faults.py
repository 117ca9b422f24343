"""Know which members cannot write to `state/`, so that leadership moves to one that can."""

from __future__ import annotations

from ticketing.node.peers.framing import PeerKind
from ticketing.node.peers.links import Peers
from ticketing.node.shell import Shell
from ticketing.units import SECOND

REPORT_EVERY_NS = SECOND
REPORT_VALID_NS = 3 * SECOND


class DiskFaults:
    """A node with a failed disk says so to its peers every second. A DISK frame has no payload."""

    def __init__(self, shell: Shell, peers: Peers) -> None:
        self._shell = shell
        self._peers = peers
        self._next_report_ns = 0
        self._failed_until_ns: dict[int, int] = {}
        """By incarnation."""

    def tick(self, now_ns: int) -> None:
        """Report this node's fault, if it has one."""
        if self._shell.disk_fault() and now_ns >= self._next_report_ns:
            self._next_report_ns = now_ns + REPORT_EVERY_NS
            for peer in self._peers.reachable():
                self._peers.send(peer.facts.incarnation, PeerKind.DISK, b"")

    def receive(self, incarnation: int, now_ns: int) -> None:
        """Handle a peer's report."""
        valid = {peer: until_ns for peer, until_ns in self._failed_until_ns.items() if until_ns > now_ns}
        self._failed_until_ns = valid | {incarnation: now_ns + REPORT_VALID_NS}

    def failed(self, incarnation: int, now_ns: int) -> bool:
        """Return whether a peer has reported a fault recently."""
        return self._failed_until_ns.get(incarnation, 0) > now_ns
