"""Respond to other processes that ask to join or to be dialed."""

from ticketing.server.node.membership.address_book import AddressBook
from ticketing.server.node.membership.coordinator import Coordinator
from ticketing.server.node.membership.messages import DialMe, JoinRequest, encode
from ticketing.server.node.membership.replacement import not_leading
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Link, Shell
from ticketing.server.node.state.local import LocalProcess


class JoinRequests:
    """Checks each request, then passes it to the leader's coordinator or names the leader."""

    def __init__(self, local: LocalProcess, shell: Shell, peers: Peers, addresses: AddressBook) -> None:
        self._local, self._shell = local, shell
        self._peers = peers
        self._addresses = addresses

    def receive(
        self, link: Link, request: JoinRequest | DialMe, coordinator: Coordinator | None, now_ns: int
    ) -> None:
        """Handle a request that a process makes for itself. `coordinator` is None unless this node leads."""
        if not link.certifies(request.peer):
            what = "for its place" if isinstance(request, JoinRequest) else "to be dialled"
            event = f"asks {what} at an address that it has no certificate for"
            message = "A peer's certificate does not name its address. Issue a certificate for that host."
            self._shell.log("warning", event, message=message, place=request.place, address=request.peer)
            return
        self._addresses.add_claim(request, now_ns)
        if isinstance(request, DialMe):
            return
        if coordinator is not None:
            response = coordinator.join_requested(request, link.logic.peer.facts.generation, now_ns)
        else:
            leader = None if self._local.member is None else self._local.member.leader_record
            if leader is not None and leader.place == request.place and request.operator:
                # A replacement does not dial its own node, so it cannot ask that leader to step down.
                self._peers.send(leader.incarnation, PeerKind.MEMBERSHIP, encode(request))
            response = not_leading(request, leader)
        self._peers.send(request.incarnation, PeerKind.MEMBERSHIP, encode(response))
