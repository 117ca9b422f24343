"""Identify peers, and route their messages and link events to the parts of the node."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from ticketing.locks.table.restore import BadSnapshot
from ticketing.node.bootstrap.disk_faults import DiskFaults
from ticketing.node.bootstrap.driver import BootstrapDriver
from ticketing.node.bootstrap.messages import decode_bootstrap
from ticketing.node.bootstrap.recovery import Quarantine
from ticketing.node.clients.token_sync import TokenSync
from ticketing.node.clock import messages as clock_messages
from ticketing.node.clock.gate import ClockGate, read_together
from ticketing.node.iteration import Iteration
from ticketing.node.leader.state import gate_open
from ticketing.node.leader.summaries import decode_summary
from ticketing.node.leader.transitions import Leadership
from ticketing.node.membership.address_book import AddressBook
from ticketing.node.membership.join_requests import JoinRequests
from ticketing.node.membership.messages import (
    DialMe,
    JoinAccepted,
    JoinApplied,
    JoinRequest,
    JoinResponse,
    MembershipMessage,
    Removed,
    StopMessage,
    StopRequest,
    decode_membership,
    decode_stop,
)
from ticketing.node.membership.node_lists import NodeLists
from ticketing.node.membership.rejoin import REMOVED, Stop, removed
from ticketing.node.membership.rejoin_driver import RejoinDriver
from ticketing.node.membership.removal import RemovalNotices
from ticketing.node.membership.shutdown import Shutdown
from ticketing.node.peers.framing import PeerKind
from ticketing.node.peers.handshake import LinkFailure, LinkIdentity, LinkPeer, Refusal
from ticketing.node.peers.links import Peers
from ticketing.node.peers.rollback_detection import Baseline, ReportedState, RollbackDetector
from ticketing.node.shell import Link, Shell
from ticketing.node.snapshots.manager import SnapshotManager
from ticketing.node.state.local import LocalProcess, MemberState
from ticketing.node.state.members import MemberRecord
from ticketing.raft import messages as raft_messages
from ticketing.raft.core import Raft
from ticketing.raft.replica import UnsupportedEntryError
from ticketing.raft.types import InvalidMessageError, Member
from ticketing.units import MS

_RAFT = PeerKind.RAFT

DOMAIN_TAG_BYTES = 8
EXITED_MAX = 64


@dataclass(eq=False)
class PeerRouter:
    """The `PeerHost` of a node. Its fields are the destinations; none of them refers back to the router."""

    _local: LocalProcess
    _shell: Shell
    _peers: Peers
    _clock: ClockGate
    _iteration: Iteration
    _leadership: Leadership
    _snapshots: SnapshotManager
    _addresses: AddressBook
    _node_lists: NodeLists
    _bootstrap: BootstrapDriver
    _quarantine: Quarantine
    _disk_faults: DiskFaults
    _rejoin: RejoinDriver
    _shutdown: Shutdown
    _tokens: TokenSync
    _on_accepted: Callable[[JoinAccepted, int], None]

    def __post_init__(self) -> None:
        self.foreign_messages = 0
        """The number of Raft messages dropped because they belong to another domain."""
        self.exited: deque[int] = deque(maxlen=EXITED_MAX)
        """Incarnations of processes that were seen to exit."""
        self.known_members: dict[int, Member] = {}
        """A cache of accepted Raft senders by incarnation. Clear it when the members change."""
        self._join_requests = JoinRequests(self._local, self._shell, self._peers, self._addresses)
        self.reset()

    def reset(self) -> None:
        """Forget the previous domain. Terms and node ids start over in each domain."""
        self._observed = RollbackDetector()
        self._removals = RemovalNotices(self._peers)

    def member_removed(self, record: MemberRecord, now_ns: int) -> None:
        """Tell a member, possibly this process, that its removal was applied."""
        self._observed.forget(record.member)
        if record.incarnation == self._local.incarnation:
            self._shutdown.removed(f"another process has replaced {record.place}")
        else:
            self._removals.removed(record, now_ns)

    # --- identity

    def facts(self) -> LinkIdentity:
        """Describe this process for a handshake."""
        local, settings, permit = self._local, self._local.settings, self._bootstrap.protocol.permit
        domain_id = "" if local.member is None else local.domain_id
        return LinkIdentity(
            settings.place,
            local.me.node_id,
            local.incarnation,
            domain_id,
            settings.cluster,
            permit,
            settings.version,
            local.spec.generation,
            settings.generation,
            local.spec.peer,
        )

    def is_retired(self, facts: LinkIdentity) -> bool:
        """Return whether a process belongs to an installation that was replaced or removed."""
        return self._node_lists.is_retired(facts)

    def reported_state(self) -> ReportedState:
        """Return this process's term, vote and last index for a handshake."""
        return (
            ReportedState()
            if self._local.member is None
            else ReportedState(*self._local.member.raft.reported_state())
        )

    def baseline(self) -> Baseline:
        """Capture the peers' observed Raft state just before a nonce is sent."""
        return self._observed.baseline()

    def check_peer(self, peer: LinkPeer, baseline: Baseline) -> str | None:
        """Return why an authenticated process must not get a link, or None."""
        if self._local.member is None or not peer.domain:
            return None
        if peer.domain != self._local.domain_id:
            return Refusal.OTHER_DOMAIN
        members = self._local.member.state.members
        record = members.by_node_id(peer.member.node_id)
        if record is not None and record.member != peer.member:
            return Refusal.OTHER_INCARNATION
        if members.removed(peer.member.node_id):
            return Refusal.REMOVED
        if self._observed.rolled_back(peer.member, peer.reported_state, baseline):
            return Refusal.ROLLED_BACK
        self._observed.seen(peer.member, peer.reported_state.term, peer.reported_state.vote)
        return None

    def addresses_of(self, name: str) -> list[str]:
        """Return the addresses against which a node's certificate is checked."""
        return self._addresses.addresses_of(name)

    # --- link events

    def peer_up(self, peer: LinkPeer) -> None:
        """Handle a new outbound link."""
        # This precedes every vote, so that no peer can lead before it knows our tokens.
        self._peers.send(peer.facts.incarnation, PeerKind.TOKENS, self._tokens.report(new_link=True))
        now_ns, member = self._shell.elapsed_ns(), self._local.member
        self._node_lists.send_to(peer.facts.incarnation)
        if self._leadership.summaries is not None:
            self._leadership.summaries.link_up(peer.facts.incarnation, now_ns)
        self._clock.watch(peer.facts.incarnation, now_ns)
        self.probe_clocks(now_ns)
        if member is not None and (identity := _identify(peer, member)) is not None:
            member.raft.link_up(identity, now_ns)
        if self._rejoin.protocol is not None:
            self._rejoin.protocol.linked(peer.place, peer.facts.incarnation, now_ns)

    def peer_down(self, peer: LinkPeer) -> None:
        """Handle a closed outbound link."""
        now_ns, member = self._shell.elapsed_ns(), self._local.member
        if member is not None and (identity := _identify(peer, member)) is not None:
            member.raft.link_down(identity, now_ns)
        if self._rejoin.protocol is not None:
            self._rejoin.protocol.unlinked(peer.place, peer.facts.incarnation, now_ns)

    def peer_joined(self, peer: LinkPeer) -> None:
        """Handle a peer that is now linked in both directions."""
        now_ns = self._shell.elapsed_ns()
        # The peer had no link on which to respond to an earlier probe, so probe again now.
        self._clock.watch(peer.facts.incarnation, now_ns)
        self.probe_clocks(now_ns)
        self._bootstrap.protocol.peer_up(peer, now_ns)
        self._bootstrap.execute()

    def peer_parted(self, peer: LinkPeer) -> None:
        """Handle a peer that is no longer linked in both directions."""
        self._bootstrap.protocol.peer_down(peer, self._shell.elapsed_ns())
        self._bootstrap.execute()

    def peer_gone(self, incarnation: int) -> None:
        """Handle an exited process. If it was the leader, skip the election timeout."""
        self._clock.forget(incarnation)
        self.exited.append(incarnation)
        raft = None if self._local.member is None else self._local.member.raft
        if raft is not None and raft.leader is not None and raft.leader.incarnation == incarnation:
            self._shell.log(
                "info",
                "the leader's process is gone",
                message="The leader exited. Starting an election.",
                member=str(raft.leader),
            )
            raft.leader_gone(self._shell.elapsed_ns())

    def handshake_failed(self, name: str, failure: LinkFailure, remote: str) -> None:
        """Handle a failed handshake."""
        if failure.reason == Refusal.RETIRED and failure.by_peer:
            self._node_lists.retire(name or "another node")
            if self._node_lists.must_exit(self._shell.elapsed_ns()):
                self._shutdown.exit(REMOVED, self._local.retirement)
        elif failure.reason == Refusal.RETIRED and failure.peer is not None:
            self._node_lists.refused(failure.peer.facts, remote, self._shell.elapsed_ns())
        if self._rejoin.protocol is not None:
            self._rejoin.protocol.link_refused(name, failure.text, self._shell.elapsed_ns())
        if failure.by_peer and self._local.member is not None and failure.reason == Refusal.REMOVED:
            self._shutdown.removed(f"{name or 'a member'} reports that this process was replaced")
        # A node that was being added is in no node list yet, so it takes no part in forming the next domain.
        unlisted = self._local.spec.generation > self._local.settings.generation
        if failure.reason == Refusal.OTHER_DOMAIN and unlisted and self._bootstrap.protocol.long_leaderless:
            self._shutdown.exit(*removed("the cluster has formed a new domain", voted=False))

    def snapshot_link_up(self, peer: LinkPeer, link: Link) -> None:
        """Handle a new outbound snapshot link."""
        self._snapshots.link_up(peer, link)

    def snapshot_link_down(self, link: Link) -> None:
        """Handle a closed snapshot link in either direction."""
        self._snapshots.link_down(link)

    # --- messages

    def peer_message(self, peer: LinkPeer, link: Link, kind: int, payload: bytes, now_ns: int) -> None:
        """Handle a frame from an authenticated peer. `now_ns` must have been read after its bytes."""
        try:
            if kind == _RAFT:
                self._raft_message(peer, payload, now_ns)
            else:
                self._other_message(peer, link, kind, payload, self._iteration.begin())
        except (msgspec.DecodeError, RecursionError, BadSnapshot) as error:
            self._shell.log(
                "warning",
                "a peer's message cannot be read",
                message="Closed a link after a malformed message.",
                place=peer.place,
                kind=kind,
                reason=str(error),
            )
            self._peers.close(link, self._shell.elapsed_ns())
        except InvalidMessageError as error:
            event, message = "a peer says what cannot be true", "Closed a link after an invalid Raft message."
            self._shell.log("error", event, message=message, place=peer.place, kind=kind, reason=str(error))
            self._peers.close(link, self._shell.elapsed_ns())
        except UnsupportedEntryError as error:
            self._shell.stop(1, f"this version cannot read the leader's log: {error}; upgrade this node")

    def _raft_message(self, peer: LinkPeer, payload: bytes, now_ns: int) -> None:
        tag = payload[:DOMAIN_TAG_BYTES]
        if self._local.member is None:
            self._bootstrap.raft_message_seen(peer, tag.hex(), now_ns)
        member = self._local.member
        if member is None:
            return
        if tag != member.domain_tag:
            self.foreign_messages += 1
            return
        sender = self.known_members.get(peer.facts.incarnation)
        if sender is None:
            sender = _identify(peer, member)
            if sender is None or member.state.members.removed(sender.node_id):
                self._removals.non_member_heard(peer, member.state, now_ns)
                return
            self.known_members[peer.facts.incarnation] = sender
        message = raft_messages.decode(payload[DOMAIN_TAG_BYTES:])
        try:
            # `now_ns` becomes the receive timestamp of the message's entries.
            member.raft.step(sender, message, now_ns)
            # Record the term only after validation, or an impossible term would block the sender for ever.
            self._observed.seen(sender, message.term, _implied_vote(message, sender, member.raft))
        finally:
            # Even a partly invalid message may have deposed this leader.
            self._leadership.step_down_if_deposed(member, now_ns)
            if not self._iteration.busy and member.raft.has_output:
                self._iteration.begin_work(now_ns)

    def _other_message(self, peer: LinkPeer, link: Link, kind: int, payload: bytes, now_ns: int) -> None:
        """Dispatch by kind. Ignore unknown kinds, which may come from a newer version."""
        match kind:
            case PeerKind.CLOCK:
                self._clock_message(peer.facts.incarnation, payload)
            case PeerKind.SNAPSHOT:
                self._snapshots.receive(peer, link, payload, now_ns)
            case PeerKind.FORMING:
                self._bootstrap.protocol.receive(
                    peer, decode_bootstrap(payload), now_ns, self._shell.wall_ns() // MS
                )
                self._bootstrap.execute()
            case PeerKind.RECOVERY:
                self._quarantine.receive(self._local.member, peer, payload, now_ns)
            case PeerKind.DISK:
                self._disk_faults.receive(peer.facts.incarnation, payload, now_ns)
            case PeerKind.MEMBERSHIP:
                self._membership_message(peer, link, decode_membership(payload), now_ns)
            case PeerKind.TOKENS:
                self._tokens.receive(peer.place, payload)
            case PeerKind.NODES:
                self._node_lists.receive(payload, now_ns)
            case PeerKind.QUEUES:
                self._leadership.summary_received(decode_summary(payload), now_ns)
            case PeerKind.LEAVE:
                self._stop_message(peer, decode_stop(payload), now_ns)

    def _membership_message(
        self, peer: LinkPeer, link: Link, message: MembershipMessage, now_ns: int
    ) -> None:
        local, coordinator = self._local, self._leadership.coordinator
        sender = None if local.member is None else _identify(peer, local.member)
        match message:
            case JoinResponse() | JoinAccepted() if not self._bootstrap.protocol.storing:
                action = self._rejoin.receive(peer.place, message, now_ns)
                if isinstance(action, Stop):
                    self._shutdown.exit(*action)
                elif action is not None:
                    self._on_accepted(action, now_ns)
            case Removed():
                # Check the domain too: an initial voter has the same node id in every domain that it forms.
                if (
                    peer.domain in ("", local.domain_id)
                    and (message.node_id, message.incarnation) == local.me
                ):
                    self._shutdown.removed(message.why)
            case JoinApplied() if coordinator is not None:
                if (
                    coordinator.view().members.find(Member(message.node_id, peer.facts.incarnation))
                    is not None
                ):
                    coordinator.replacement.applied(message.node_id, message.applied_index)
            case JoinRequest() | DialMe() if (message.incarnation, message.place) == (
                peer.facts.incarnation,
                peer.place,
            ):
                self._join_requests.receive(link, message, coordinator, now_ns)
            case JoinRequest() if coordinator is not None and message.place == local.spec.name:
                # A voter forwards the request of this leader's own replacement.
                if sender is not None and coordinator.view().configuration.is_voter(sender):
                    coordinator.join_requested(message, local.spec.generation, now_ns)

    def _stop_message(self, peer: LinkPeer, message: StopMessage, now_ns: int) -> None:
        member, coordinator = self._local.member, self._leadership.coordinator
        if member is None or (sender := _identify(peer, member)) is None:
            return
        self._shutdown.receive(member.raft, sender, message, now_ns)
        about_sender = (message.node_id, message.incarnation) == sender
        if coordinator is not None and isinstance(message, StopRequest) and about_sender:
            coordinator.stop_requested(message, now_ns)

    def _clock_message(self, incarnation: int, payload: bytes) -> None:
        now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
        message = clock_messages.decode(payload)
        if isinstance(message, clock_messages.ClockProbe):
            reply = self._clock.answer(incarnation, message, now_ns, wall_ns, now_ns, wall_ns)
            self._peers.send(incarnation, PeerKind.CLOCK, clock_messages.encode(reply))
        else:
            self._clock.reply(incarnation, message, now_ns, wall_ns)

    def probe_clocks(self, now_ns: int) -> None:
        """Send the clock probes that are due, and forget the clocks of unreachable non-members."""
        for incarnation in self._clock.due(now_ns):
            if self._peers.is_up(incarnation):
                now_ns, wall_ns = read_together(self._shell.elapsed_ns, self._shell.wall_ns)
                member = self._local.member
                inside = None if member is None else gate_open(self._clock, member.raft, now_ns, wall_ns)
                probe = self._clock.probe(incarnation, now_ns, wall_ns, inside)
                self._peers.send(incarnation, PeerKind.CLOCK, clock_messages.encode(probe))
            elif self._local.member_records and not self._is_member(incarnation):
                self._clock.forget(incarnation)  # Nobody dials a removed node, so its exit is never seen.

    def _is_member(self, incarnation: int) -> bool:
        member = self._local.member
        known = () if member is None else member.raft.configuration.members()
        recorded = (record.member for record in self._local.member_records)
        return any(each.incarnation == incarnation for each in (*known, *recorded))


def _identify(peer: LinkPeer, member: MemberState) -> Member | None:
    """Return a peer's identity in our domain, from the member records or else from its handshake."""
    record = member.state.members.by_incarnation(peer.facts.incarnation)
    if record is not None:
        return record.member
    return peer.member if peer.domain == member.state.domain.domain_id and peer.facts.node_id else None


def _implied_vote(message: raft_messages.Message, sender: Member, raft: Raft) -> Member | None:
    """Return whom the sender must have voted for in the message's term, if the message shows it."""
    if type(message) is raft_messages.AppendEntries or type(message) is raft_messages.VoteRequest:
        return sender
    return raft.me if type(message) is raft_messages.VoteAnswer and message.granted else None
