"""Decide which peer addresses to dial, and which ones a node's certificate may name.

Invariant: no process can make its own address count for a certificate. A new address comes from an operator, through a
file or through the leader.
"""

from ticketing.common.units import SECOND
from ticketing.server.node.membership.messages import DialMe, JoinRequest, Moves, decode_moves, encode
from ticketing.server.node.membership.rejoin import LeaderAt
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.settings import NodeSpec
from ticketing.server.node.shell import Shell
from ticketing.server.node.state.local import LocalProcess

CLAIMS_MAX = 8
CLAIM_NS = 10 * SECOND
"""How long after its last request an unreachable claimed address is still dialed."""
DIAL_ME_NS = 1 * SECOND
MOVES_REPEAT_NS = 1 * SECOND
MOVES_VALID_NS = 10 * SECOND
"""How long an announced address counts after the leader last repeated it. This outlasts a transfer of leadership."""


class AddressBook:
    """Combines the node list, a planned resize, the member records, a leader hint, and addresses that peers claim."""

    def __init__(self, local: LocalProcess, shell: Shell, peers: Peers) -> None:
        self._local, self._shell = local, shell
        self._peers = peers
        self.leader_hint: LeaderAt | None = None
        """Where a member said the leader is, if that differs from the configuration."""
        self._claims: dict[str, tuple[str, int]] = {}
        """The node name and expiry time of each claimed address."""
        self._dial_me_ns = 0
        self._moves: dict[str, str] = {}
        self._moves_ns = 0

    def set_targets(self) -> None:
        """Dial every address at which a peer may be."""
        targets = self._known_targets() | self.learned_targets()
        targets.pop(self._local.spec.peer, None)
        self._peers.set_targets(targets.items(), self._shell.elapsed_ns())

    def learned_targets(self) -> dict[str, str]:
        """Return the node name for each address learned from a peer."""
        return {address: name for address, (name, _) in self._claims.items()} | self._hinted_target()

    def addresses_of(self, name: str) -> list[str]:
        """Return a node's trusted addresses. These exclude its own claims, because they decide certificate checks."""
        found = [spec.peer for spec in self._listed() if spec.name == name]
        found += [record.peer for record in self._local.member_records if record.place == name]
        found += [address for address, hinted in self._hinted_target().items() if hinted == name]
        if name in self._moves and self._shell.elapsed_ns() < self._moves_ns + MOVES_VALID_NS:
            found.append(self._moves[name])
        return list(dict.fromkeys(found))

    def announce_moves(self, moves: dict[str, str], now_ns: int) -> None:
        """As the leader, trust the new peer addresses that operators have announced, and pass them on."""
        if moves != self._moves or (moves and now_ns >= self._moves_ns + MOVES_REPEAT_NS):
            self._moves, self._moves_ns = moves, now_ns
            for peer in self._peers.reachable():
                self._peers.send(peer.facts.incarnation, PeerKind.MOVES, encode(Moves(moves)))

    def receive_moves(self, peer: LinkPeer, payload: bytes, now_ns: int) -> None:
        """Trust announced addresses if they come from the leader, which could also add them as members."""
        leader = None if self._local.member is None else self._local.member.raft.leader
        if leader is not None and leader.incarnation == peer.facts.incarnation:
            self._moves, self._moves_ns = decode_moves(payload).peers, now_ns

    def add_claim(self, claim: JoinRequest | DialMe, now_ns: int) -> None:
        """Dial the address that a process gives for itself, so that our responses reach it.

        Ignore it if another node is there: the sender may be misconfigured.
        """
        if not self._peers.may_be_at(claim.place, claim.peer, claim.incarnation):
            return
        known = self._claims.get(claim.peer)
        if known is not None or len(self._claims) < CLAIMS_MAX:
            self._claims[claim.peer] = (claim.place, now_ns + CLAIM_NS)
            if known is None or known[0] != claim.place:
                self.set_targets()

    def expire_claims(self, now_ns: int) -> None:
        """Drop old claims, unless a link depends on one. A peer stops repeating its claim once it is dialed."""
        if not self._claims:
            return
        kept = {
            address: (name, until_ns)
            for address, (name, until_ns) in self._claims.items()
            if until_ns >= now_ns
            or (self._peers.reaches(address) and self._known_targets().get(address) != name)
        }
        if len(kept) < len(self._claims):
            self._claims = kept
            self.set_targets()

    def advertise(self, now_ns: int) -> None:
        """Send this member's address to the peers that it reaches but that do not dial it."""
        local = self._local
        if local.member is None or now_ns < self._dial_me_ns:
            return
        self._dial_me_ns = now_ns + DIAL_ME_NS
        request = DialMe(local.spec.name, local.incarnation, local.spec.peer)
        for peer in self._peers.one_way(now_ns):
            self._peers.send(peer.facts.incarnation, PeerKind.MEMBERSHIP, encode(request))

    def _listed(self) -> tuple[NodeSpec, ...]:
        settings, member = self._local.settings, self._local.member
        plan = None if member is None else member.state.members.open_plan(settings.node_list)
        return settings.places if plan is None else (*settings.places, *plan.nodes)

    def _known_targets(self) -> dict[str, str]:
        local = self._local
        targets = {spec.peer: spec.name for spec in self._listed() if spec.name != local.spec.name}
        others = (record for record in local.member_records if record.incarnation != local.incarnation)
        return targets | {record.peer: record.place for record in others}

    def _hinted_target(self) -> dict[str, str]:
        # A learner needs the hint until its snapshot brings the member records.
        hint = self.leader_hint
        return {} if hint is None or self._local.member_records else {hint.address: hint.place}
