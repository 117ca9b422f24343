"""Know when each peer's certificate expires. A link's own certificate does not say, because links outlive a renewal."""

import math

import msgspec

from ticketing.common.units import MS, SECOND
from ticketing.protocol.reports.audit import Code
from ticketing.protocol.reports.models import AuditAction
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell

REPORT_EVERY_NS = SECOND
"""A report is repeated, because a full link drops frames."""


class CertificateReport(msgspec.Struct, frozen=True, array_like=True):
    """The payload of a CERTIFICATE frame."""

    ends_ms: int
    """The Unix time of the earliest expiry in the sender's chain, or 0 if the chain is invalid."""


_decode = msgspec.msgpack.Decoder(CertificateReport).decode


class CertificateReports:
    """Sends this node's report, and keeps those of its peers. Without TLS there are none."""

    def __init__(self, shell: Shell, peers: Peers) -> None:
        self._shell = shell
        self._peers = peers
        self._own: CertificateReport | None = None
        self._next_report_ns = 0
        self._reports: dict[tuple[int, int], CertificateReport] = {}
        """By process and not by member, because a member can resume with another certificate."""
        self._logged: set[str] = set()
        """The peers whose lack of a valid certificate this leader has logged."""

    def set_own(self, ends_ms: int) -> None:
        """Take the expiry of this node's chain, and report it."""
        self._own = CertificateReport(ends_ms)
        self._send_to_all()

    def _send_to_all(self) -> None:
        for peer in self._peers.reachable():
            self.send_to(peer.facts.incarnation)

    def send_to(self, incarnation: int) -> None:
        """Send this node's report to a peer."""
        if self._own is not None:
            self._peers.send(incarnation, PeerKind.CERTIFICATE, msgspec.msgpack.encode(self._own))

    def receive(self, peer: LinkPeer, payload: bytes) -> None:
        """Store a peer's report, or raise `msgspec.DecodeError`."""
        report = _decode(payload)
        for incarnation, resumes in list(self._reports):
            if incarnation == peer.facts.incarnation or not self._peers.linked(incarnation):
                del self._reports[incarnation, resumes]
        self._reports[peer.facts.incarnation, peer.facts.resumes] = report

    def tick(self, now_ns: int, *, granting: bool) -> None:
        """Repeat this node's report when due. Only a `granting` leader judges peers, because its clock is right."""
        if self._own is None or now_ns < self._next_report_ns:
            return
        self._next_report_ns = now_ns + REPORT_EVERY_NS
        self._send_to_all()
        if granting:
            self._log_invalid()

    def own_left_ms(self) -> float:
        """Return how long this node's certificate lasts. See `Fitness.certificate_left_ms`."""
        return self._left_ms(self._own)

    def left_ms(self, peer: LinkPeer) -> float:
        """Return how long a peer's certificate lasts, by this node's clock."""
        return self._left_ms(self._reports.get((peer.facts.incarnation, peer.facts.resumes)))

    def _left_ms(self, report: CertificateReport | None) -> float:
        return math.inf if report is None else max(0, report.ends_ms - self._shell.wall_ns() // MS)

    def _log_invalid(self) -> None:
        """Speak for such a peer, because no command can connect to read its own events."""
        invalid = {peer.place for peer in self._peers.reachable() if not self.left_ms(peer)}
        for name in sorted(invalid - self._logged):
            action = AuditAction(Code.CERTIFICATE_INVALID, name)
            self._shell.log("audit", "peer certificate invalid", of=name, action=action)
        self._logged = invalid
