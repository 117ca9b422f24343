"""Shorten a new domain's quarantine to the leases that can still be alive.

design/recovery.md has the safety argument. `LeaseJournal` produces the evidence and `Quarantine` uses it.
"""

from collections.abc import Sequence

import msgspec

from ticketing.common.units import MS
from ticketing.server.node.bootstrap.journal import QUARANTINE_NS, LeaseJournal
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.state.initial import DomainId
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.node.state_files import Duration, LeaseBound, bounds_agree, with_rate_margin

REPORT_EVERY_NS = 500 * MS
GAIN_MIN_NS = 10 * MS
"""The rate margin shrinks with the bound, so each new report proves a slightly shorter wait. If every such gain
caused a write and a report, the nodes would answer each other without a pause.
"""


class Report(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The payload of a RECOVERY frame. It stays true if it is delayed or repeated."""

    domain_id: DomainId
    wait_ns: Duration
    """The sender's remaining quarantine in that domain."""
    previous: LeaseBound | None
    """An initial voter's bound for its previous domain."""


decode_report = msgspec.msgpack.Decoder(Report).decode


def required_wait_ns(bounds: Sequence[LeaseBound]) -> int:
    """Return how long old leases can still run, given one or more members' bounds."""
    if not bounds_agree(bounds):
        return QUARANTINE_NS
    # Log indexes can be compared only within one domain.
    return max(
        _domain_wait_ns([bound for bound in bounds if bound.epoch.domain_id == domain_id])
        for domain_id in {bound.epoch.domain_id for bound in bounds}
    )


def _domain_wait_ns(bounds: Sequence[LeaseBound]) -> int:
    newest = max(bound.exact_index for bound in bounds)
    return max(bound.remaining_ns for bound in bounds if not bound.is_exact or bound.exact_index == newest)


class Quarantine:
    """Exchanges lease bounds with the peers and ends the quarantine as early as they allow."""

    def __init__(self, local: LocalProcess, peers: Peers, journal: LeaseJournal) -> None:
        self._local = local
        self._peers = peers
        self._journal = journal
        self._reports: dict[str, tuple[Report, int]] = {}
        """Each configured peer's latest report and its receive time."""
        self._next_report_ns = 0

    def report(self, domain_id: str, now_ns: int, wait_ns: int = QUARANTINE_NS) -> None:
        """Send this node's bound and remaining wait to all peers."""
        self._next_report_ns = now_ns + REPORT_EVERY_NS
        payload = msgspec.msgpack.encode(Report(domain_id, wait_ns, self._journal.previous(now_ns)))
        for peer in self._peers.reachable():
            self._peers.send(peer.facts.incarnation, PeerKind.RECOVERY, payload)

    def receive(self, member: MemberState | None, peer: LinkPeer, payload: bytes, now_ns: int) -> None:
        """Handle a peer's report, which may arrive before this node has finished bootstrap."""
        report = decode_report(payload)
        if peer.place in self._local.settings.names:
            self._reports[peer.place] = (report, now_ns)
        # A learner knows nothing about the quarantine until it has a snapshot.
        if member is None or not member.state.applied_index:
            return
        self.update(member, now_ns)
        if report.wait_ns and not member.state.quarantine_left_ns(now_ns):
            self.report(member.state.domain.domain_id, now_ns, 0)

    def update(self, member: MemberState, now_ns: int) -> None:
        """Shorten the quarantine if the evidence allows it, and repeat this node's report while it lasts."""
        left_ns = member.state.quarantine_left_ns(now_ns)
        if not left_ns:
            return
        domain_id = member.state.domain.domain_id
        wait_ns = self._proven_wait_ns(domain_id, now_ns)
        if wait_ns + GAIN_MIN_NS <= left_ns:
            self.shorten(member, wait_ns, now_ns)
        elif now_ns >= self._next_report_ns:
            self.report(domain_id, now_ns, left_ns)

    def shorten(self, member: MemberState, wait_ns: int, now_ns: int) -> None:
        """Make the quarantine end in `wait_ns`, and tell the peers."""
        member.state.end_quarantine_at(now_ns + wait_ns)
        self._journal.rewrite()
        self.report(member.state.domain.domain_id, now_ns, wait_ns)

    def _proven_wait_ns(self, domain_id: str, now_ns: int) -> int:
        own = self._journal.previous(now_ns)
        bounds = [] if own is None else [own]
        wait_ns = QUARANTINE_NS
        for report, received_ns in self._reports.values():
            if report.domain_id == domain_id:
                age_ns = now_ns - received_ns
                wait_ns = min(wait_ns, max(0, with_rate_margin(report.wait_ns) - age_ns))
                if report.previous is not None:
                    bounds.append(report.previous.on_another_clock().after(age_ns))
        complete = len(bounds) == len(self._local.settings.names)
        return min(wait_ns, required_wait_ns(bounds)) if complete else wait_ns
