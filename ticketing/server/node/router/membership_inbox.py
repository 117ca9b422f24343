"""Handle the peer messages about joining, removal and stop approval."""

from collections.abc import Callable
from dataclasses import dataclass

from ticketing.server.node.bootstrap.driver import BootstrapDriver
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.membership.join_requests import JoinRequests
from ticketing.server.node.membership.messages import (
    DialMe,
    JoinAccepted,
    JoinApplied,
    JoinRequest,
    JoinResponse,
    Removed,
    StopRequest,
    decode_membership,
    decode_stop,
)
from ticketing.server.node.membership.rejoin import Stop
from ticketing.server.node.membership.rejoin_driver import RejoinDriver
from ticketing.server.node.membership.shutdown import Shutdown
from ticketing.server.node.router.dispatch import PeerFrame
from ticketing.server.node.router.raft_inbox import identify
from ticketing.server.node.state.local import LocalProcess
from ticketing.server.raft.types import Member


@dataclass(eq=False)
class MembershipInbox:
    """Checks that the sender may say what a message says, and passes it to the part that acts on it."""

    _local: LocalProcess
    _leadership: Leadership
    _bootstrap: BootstrapDriver
    _rejoin: RejoinDriver
    _join_requests: JoinRequests
    _shutdown: Shutdown
    _on_accepted: Callable[[JoinAccepted, int], None]

    def receive(self, frame: PeerFrame) -> None:
        """Handle a MEMBERSHIP frame."""
        peer, message, now_ns = frame.peer, decode_membership(frame.payload), frame.now_ns
        local, coordinator = self._local, self._leadership.coordinator
        sender = None if local.member is None else identify(peer, local.member)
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
                self._join_requests.receive(frame.link, message, coordinator, now_ns)
            case JoinRequest() if coordinator is not None and message.place == local.spec.name:
                # A voter forwards the request of this leader's own replacement.
                if sender is not None and coordinator.view().configuration.is_voter(sender):
                    coordinator.join_requested(message, local.spec.generation, now_ns)

    def receive_stop(self, frame: PeerFrame) -> None:
        """Handle a LEAVE frame."""
        peer, message, now_ns = frame.peer, decode_stop(frame.payload), frame.now_ns
        member, coordinator = self._local.member, self._leadership.coordinator
        if member is None or (sender := identify(peer, member)) is None:
            return
        self._shutdown.receive(member.raft, sender, message, now_ns)
        about_sender = (message.node_id, message.incarnation) == sender
        if coordinator is not None and isinstance(message, StopRequest) and about_sender:
            coordinator.stop_requested(message, now_ns)
