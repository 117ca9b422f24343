"""Connect `Rejoin` to the node's links, from the first join request until the process is a voter."""

from ticketing.server.node.membership.address_book import AddressBook
from ticketing.server.node.membership.messages import JoinAccepted, JoinResponse, JoinVerdict, encode
from ticketing.server.node.membership.rejoin import FAILED, AppliedReport, LeaderAt, Rejoin, Stop
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.node.state_files import REPLACE


class RejoinDriver:
    """Sends this process's join requests and handles the responses."""

    def __init__(self, local: LocalProcess, shell: Shell, peers: Peers, addresses: AddressBook) -> None:
        self._local, self._shell = local, shell
        self._peers = peers
        self._addresses = addresses
        self.protocol: Rejoin | None = None
        """Set while this process is asking to join."""
        self._report = AppliedReport()
        self._left_domain = ""

    def reset(self) -> None:
        """Forget everything, because this process is about to leave its domain for a new one."""
        self._left_domain = self._local.domain_id or self._left_domain
        self.start_over()
        self._report = AppliedReport()

    def start_over(self) -> None:
        """Forget the contacts, so that the next request takes them from the node list."""
        self.protocol = self._addresses.leader_hint = None

    def request(self, now_ns: int) -> None:
        """Send a join request if one is due."""
        if self.protocol is None:
            self.protocol = Rejoin(self._local.settings, self._local.incarnation, now_ns)
            for peer in self._peers.reachable():
                self.protocol.linked(peer.place, peer.facts.incarnation, now_ns)
            message = "Looking for a running cluster to join."
            self._shell.log("info", "asking for the place", message=message, place=self._local.spec.name)
        send = self.protocol.step(now_ns)
        for peer in self._peers.reachable():
            if send is not None and peer.place == send.place:
                self._peers.send(peer.facts.incarnation, PeerKind.MEMBERSHIP, encode(send.message))

    def receive(
        self, name: str, response: JoinResponse | JoinAccepted, now_ns: int
    ) -> JoinAccepted | Stop | None:
        """Handle a response. The caller must join the domain or stop the process if the result says so."""
        if self.protocol is None or self._local.domain_id:
            return None
        if self._left_domain and self._is_still_voter(response):
            reason = f"this process left domain {self._left_domain} for one that did not form; restart it to rejoin"
            return Stop(FAILED, reason)
        action = self.protocol.receive(name, response, now_ns)
        if not isinstance(action, LeaderAt):
            return action
        self._addresses.leader_hint = action
        self._addresses.set_targets()
        event, message = "dialling the leader where it is said to be", "Dialing the leader's new address."
        self._shell.log("info", event, message=message, place=action.place, address=action.address)
        return None

    def _is_still_voter(self, response: JoinResponse | JoinAccepted) -> bool:
        """Return whether the domain that this process left still counts its votes, which it has forgotten."""
        if isinstance(response, JoinAccepted):
            return response.domain_id == self._left_domain
        return response.verdict is JoinVerdict.DENIED

    def confirm_promotion(self, member: MemberState, now_ns: int) -> None:
        """Once this process is a voter, delete the command that prepared it and tell the leader."""
        raft, state = member.raft, member.state
        if not member.was_voter and raft.committed_configuration.is_voter(raft.me):
            member.was_voter = True
            if self._local.settings.operator_command is not None:
                self._shell.remove(REPLACE)
        index = raft.configuration_index
        if raft.leader is not None and index <= state.applied_index:
            report = self._report.due(now_ns, raft.me, raft.leader, state.members, index, state.applied_index)
            if report is not None:
                self._peers.send(raft.leader.incarnation, PeerKind.MEMBERSHIP, encode(report))
