"""Know which members cannot write to `state/`, so that leadership avoids them and redundancy leaves them out."""

from ticketing.common.units import SECOND
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.raft.types import Configuration, Member

REPORT_EVERY_NS = SECOND
REPORT_VALID_NS = 3 * SECOND
REPORT_BYTES_MAX = 400


class DiskFaults:
    """A node with a failed disk says so to its peers every second.

    The payload of a DISK frame describes the fault in UTF-8.
    """

    def __init__(self, shell: Shell, peers: Peers) -> None:
        self._shell = shell
        self._peers = peers
        self._next_report_ns = 0
        self._reports: dict[int, tuple[str, int]] = {}
        """Each peer's fault and the time until which it counts, by incarnation."""

    def tick(self, now_ns: int) -> None:
        """Report this node's fault, if it has one."""
        if (fault := self._shell.disk_fault()) and now_ns >= self._next_report_ns:
            payload = fault.encode(errors="replace")[:REPORT_BYTES_MAX]
            self._next_report_ns = now_ns + REPORT_EVERY_NS
            for peer in self._peers.reachable():
                self._peers.send(peer.facts.incarnation, PeerKind.DISK, payload)

    def receive(self, incarnation: int, payload: bytes, now_ns: int) -> None:
        """Handle a peer's report."""
        fault = payload[:REPORT_BYTES_MAX].decode(errors="replace") or "see `ticketing status`"
        valid = {peer: report for peer, report in self._reports.items() if report[1] > now_ns}
        self._reports = valid | {incarnation: (fault, now_ns + REPORT_VALID_NS)}

    def failed(self, incarnation: int, now_ns: int) -> str:
        """Return the fault that a peer has reported recently, or ""."""
        fault, until_ns = self._reports.get(incarnation, ("", 0))
        return fault if until_ns > now_ns else ""

    def of_voters(self, configuration: Configuration, me: Member, now_ns: int) -> dict[Member, str]:
        """Return the fault of each voter that has one, this node included."""
        faults = {
            voter: self._shell.disk_fault() if voter == me else self.failed(voter.incarnation, now_ns)
            for voter in (*configuration.voters, *configuration.outgoing)
        }
        return {voter: fault for voter, fault in faults.items() if fault}
