"""Shorten a new domain's quarantine to the leases that can still be alive.

docs/internals/recovery.md has the safety argument. `LeaseJournal` produces the evidence and `Quarantine` uses it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import msgspec

from ticketing.node.peers.framing import PeerKind
from ticketing.node.peers.handshake import LinkPeer
from ticketing.node.peers.links import Peers
from ticketing.node.settings import NodeSettings
from ticketing.node.shell import Shell
from ticketing.node.state.initial import QUARANTINE_S, DomainId
from ticketing.node.state.local import MemberState
from ticketing.node.state.replicated import ReplicatedState
from ticketing.node.state_files import Duration, Epoch, LeaseBound, covers_an_epoch, with_rate_margin
from ticketing.units import MS, SECOND

QUARANTINE_NS = QUARANTINE_S * SECOND
RESERVE_NS = 4 * SECOND
"""How far a leader's stored bound reaches beyond its leases, so that few grants need a write."""
REPORT_EVERY_NS = 500 * MS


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
    if not covers_an_epoch(bounds):
        return QUARANTINE_NS
    newest = max(bound.exact_index for bound in bounds)
    return max(bound.remaining_ns for bound in bounds if bound.exact_index in (0, newest))


def _epoch(state: ReplicatedState) -> Epoch:
    node_ids = tuple(record.node_id for record in state.members.records)
    return Epoch(state.domain.domain_id, node_ids, state.members.highest)


class LeaseJournal:
    """Keeps this node's lease bound in `state/` up to date."""

    def __init__(self, shell: Shell, previous: LeaseBound | None) -> None:
        self._shell = shell
        self._previous = previous
        self._previous_at_ns = shell.elapsed_ns()
        self._epoch: Epoch | None = None
        self._removed_members_until_ns = 0
        self._removed_members_index = 0
        """The last log index that may have come from a removed member, whose messages are dropped from then on."""
        self._reserved_until_ns = 0
        self._stored_until_ns = 0
        self._closed = False
        self.renew_above_ns = 0
        """The leader calls `reserve` when a lease expires later than this."""

    def previous(self, now_ns: int) -> LeaseBound | None:
        """Return the bound for the previous domain, if this node has one."""
        return None if self._previous is None else self._previous.after(now_ns - self._previous_at_ns)

    def joined(self, member: MemberState) -> None:
        """Start the journal for a domain."""
        self._epoch = _epoch(member.state)
        self._removed_members_until_ns = self._removed_members_index = 0
        if not member.state.applied_index:
            self._previous = None  # A learner learns the quarantine from its snapshot.
        self.store(member)

    def members_changed(self, member: MemberState) -> None:
        """Record a new epoch. The leader must call this before it tells a new member that it has joined."""
        epoch = _epoch(member.state)
        if epoch != self._epoch:
            self._epoch = epoch
            self._removed_members_until_ns = self._shell.elapsed_ns() + QUARANTINE_NS
            self._removed_members_index = member.raft.last_index
            self.store(member)

    def tick(self, member: MemberState) -> None:
        """Replace the worst case for removed members by the real leases, once their entries are applied."""
        if 0 < self._removed_members_index <= member.state.applied_index:
            self._removed_members_index = 0
            self._removed_members_until_ns = member.state.table.last_expiry_ns()
            self.store(member, lambda: None)

    def reserve(self, member: MemberState) -> None:
        """Make the stored bound cover every applied lease. The leader calls this before it responds."""
        expiry_ns = member.state.table.expiry_high_water_ns
        until_ns = self._reserved_until_ns = expiry_ns + RESERVE_NS

        def stored() -> None:
            self._stored_until_ns = max(self._stored_until_ns, until_ns)
            self.renew_above_ns = self._stored_until_ns - RESERVE_NS // 2

        if expiry_ns > self._stored_until_ns:
            self.store(member)
            stored()
        else:
            # The file still covers this lease, so the event loop need not wait for the write.
            self.renew_above_ns = self._stored_until_ns
            self.store(member, stored)

    def store(self, member: MemberState, done: Callable[[], None] | None = None) -> None:
        """Write the running bound: at once, or in the background if `done` is given."""
        if not self._closed:
            self._shell.store_lease_bound(self._running_bound(member, self._shell.elapsed_ns()), done)

    def left(self, member: MemberState) -> None:
        """Fix the bound for a domain in which this process will never respond again."""
        self._previous_at_ns = self._shell.elapsed_ns()
        self._previous = self._final_bound(member, self._previous_at_ns)

    def latest(self, member: MemberState | None, now_ns: int) -> LeaseBound | None:
        """Return the bound that this node would bring to a domain formed now."""
        return self.previous(now_ns) if member is None else self._final_bound(member, now_ns)

    def expected_wait_ns(self, member: MemberState | None, now_ns: int) -> int:
        """Estimate the quarantine of a domain formed now, from this node's bound alone."""
        bound = self.latest(member, now_ns)
        return QUARANTINE_NS if bound is None else min(bound.remaining_ns, QUARANTINE_NS)

    def close(self, member: MemberState | None) -> None:
        """Write the final bound. All client sessions must be closed already."""
        if member is not None:
            self.left(member)
        self._closed = True
        bound = self.previous(self._shell.elapsed_ns())
        if bound is not None:
            self._shell.store_lease_bound(bound, lambda: None, final=True)

    def _final_bound(self, member: MemberState, now_ns: int) -> LeaseBound:
        raft, state = member.raft, member.state
        if state.applied_index < self._removed_members_index:
            return self._running_bound(member, now_ns)
        remaining_ns = max(state.quarantine_left_ns(now_ns), state.table.last_expiry_ns() - now_ns)
        return LeaseBound(
            _epoch(state), raft.me.node_id, remaining_ns, state.applied_index, state.table.next_token
        )

    def _running_bound(self, member: MemberState, now_ns: int) -> LeaseBound:
        until_ns = max(self._reserved_until_ns, self._removed_members_until_ns)
        remaining_ns = max(member.state.quarantine_left_ns(now_ns), until_ns - now_ns)
        return LeaseBound(
            _epoch(member.state),
            member.raft.me.node_id,
            remaining_ns,
            next_token=member.state.table.next_token,
        )


class Quarantine:
    """Exchanges lease bounds with the peers and ends the quarantine as early as they allow."""

    def __init__(self, settings: NodeSettings, peers: Peers, journal: LeaseJournal) -> None:
        self._names = settings.names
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
        if peer.place in self._names:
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
        if wait_ns < left_ns:
            self.shorten(member, wait_ns, now_ns)
        elif now_ns >= self._next_report_ns:
            self.report(domain_id, now_ns, left_ns)

    def shorten(self, member: MemberState, wait_ns: int, now_ns: int) -> None:
        """Make the quarantine end in `wait_ns`, and tell the peers."""
        member.state.end_quarantine_at(now_ns + wait_ns)
        self._journal.store(member, lambda: None)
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
        return min(wait_ns, required_wait_ns(bounds)) if len(bounds) == len(self._names) else wait_ns
