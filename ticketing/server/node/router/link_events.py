"""Tell the parts of the node when a peer link opens or closes."""

from dataclasses import dataclass

from ticketing.server.node.bootstrap.driver import BootstrapDriver
from ticketing.server.node.clients.token_sync import TokenSync
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.management.control_store import ControlStore
from ticketing.server.node.management.revocations import Revocations
from ticketing.server.node.membership.certificate_reports import CertificateReports
from ticketing.server.node.membership.node_lists import NodeLists
from ticketing.server.node.membership.rejoin_driver import RejoinDriver
from ticketing.server.node.membership.stop_approval import PendingStops
from ticketing.server.node.membership.stopped_peers import StoppedPeers
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.router.clock_probes import ClockProbes
from ticketing.server.node.router.raft_inbox import identify
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess


@dataclass(eq=False)
class LinkEvents:
    """The `LinkListener` of a node. The order of its calls is the order of the first messages on a new link."""

    _local: LocalProcess
    _shell: Shell
    _peers: Peers
    _tokens: TokenSync
    _certificates: CertificateReports
    _node_lists: NodeLists
    _leadership: Leadership
    _probes: ClockProbes
    _bootstrap: BootstrapDriver
    _rejoin: RejoinDriver
    _stops: PendingStops
    _stopped: StoppedPeers
    _controls: ControlStore
    _revocations: Revocations

    def peer_up(self, peer: LinkPeer) -> None:
        """Handle a new outbound link."""
        # This precedes every vote, so that no peer can lead before it knows our tokens, revocations and controls.
        self._peers.send(peer.facts.incarnation, PeerKind.TOKENS, self._tokens.report(new_link=True))
        self._revocations.link_up(peer.facts.incarnation)
        self._controls.link_up(peer.facts.incarnation)
        self._certificates.send_to(peer.facts.incarnation)
        now_ns, member = self._shell.elapsed_ns(), self._local.member
        if self._stopped.linked(peer):
            self._peer_resumed(peer)
        self._node_lists.accepted(peer.facts)
        self._node_lists.send_to(peer.facts.incarnation)
        if self._leadership.summaries is not None:
            self._leadership.summaries.link_up(peer.facts.incarnation, now_ns)
        self._probes.watch(peer.facts.incarnation, now_ns)
        if member is not None and (identity := identify(peer, member)) is not None:
            member.raft.link_up(identity, now_ns)
        if self._rejoin.protocol is not None:
            self._rejoin.protocol.linked(peer.place, peer.facts.incarnation, now_ns)

    def _peer_resumed(self, peer: LinkPeer) -> None:
        """Forget what held only for the member's previous process, whose exit may have gone unnoticed."""
        self._probes.forget(peer.facts.incarnation)  # After a reboot, its elapsed clock has another origin.
        self._stops.resumed(peer.member)
        if self._leadership.coordinator is not None:
            self._leadership.coordinator.approvals.resumed(peer.member)

    def peer_down(self, peer: LinkPeer) -> None:
        """Handle a closed outbound link."""
        now_ns, member = self._shell.elapsed_ns(), self._local.member
        if member is not None and (identity := identify(peer, member)) is not None:
            member.raft.link_down(identity, now_ns)
        if self._rejoin.protocol is not None:
            self._rejoin.protocol.unlinked(peer.place, peer.facts.incarnation, now_ns)

    def peer_joined(self, peer: LinkPeer) -> None:
        """Handle a peer that is now linked in both directions."""
        now_ns = self._shell.elapsed_ns()
        # The peer had no link on which to respond to an earlier probe, so probe again now.
        self._probes.watch(peer.facts.incarnation, now_ns)
        self._bootstrap.protocol.peer_up(peer, now_ns)
        self._bootstrap.execute()

    def peer_parted(self, peer: LinkPeer) -> None:
        """Handle a peer that is no longer linked in both directions."""
        self._bootstrap.protocol.peer_down(peer, self._shell.elapsed_ns())
        self._bootstrap.execute()

    def peer_gone(self, incarnation: int) -> None:
        """Handle an exited process. If it was the leader, skip the election timeout."""
        self._probes.forget(incarnation)
        self._stopped.exited(incarnation)
        raft = None if self._local.member is None else self._local.member.raft
        if raft is not None and raft.leader is not None and raft.leader.incarnation == incarnation:
            self._shell.log(
                "info",
                "the leader's process is gone",
                message="The leader exited. Starting an election.",
                member=str(raft.leader),
            )
            raft.leader_gone(self._shell.elapsed_ns())
