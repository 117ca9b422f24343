"""Where peers are by their own word, or by another member's: addresses that neither the files nor the members' records
have (spec 9, Rejoin).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ticketing.node.membership.messages import DialMe, JoinAsk, encode
from ticketing.node.membership.rejoin import LeaderAt
from ticketing.node.peers.framing import PeerKind
from ticketing.units import SECOND

if TYPE_CHECKING:
    from ticketing.node.node import Node

ASKERS_MAX = 8
ASKER_NS = 10 * SECOND
"""How long the address of a process that asked for a place, or to be dialled, is dialled in vain after its last ask."""
DIAL_ME_NS = 1 * SECOND


class Whereabouts:
    """Further addresses to be dialled, and our own told to who needs it. Bounded by `ASKERS_MAX`."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._leader_at: LeaderAt | None = None
        """Where a member said that the leader is, which no configured address of its place leads to."""
        self._askers: dict[str, tuple[str, int]] = {}
        """Peer addresses of processes that asked for a place, or to be dialled: the place, and until when they are
        at least.
        """
        self._dial_me_ns = 0
        """When peers that have no link to us are asked for one again."""

    # --- what was said

    def told_of_leader(self, at: LeaderAt | None) -> None:
        """A member says where the leader is; None: what was said is void."""
        self._leader_at = at
        if at is not None:
            self._node.traffic.set_targets()

    def asked(self, asker: JoinAsk | DialMe, now_ns: int) -> None:
        """Dials whoever is at an address that nothing here tells of: only so does what we say reach it.

        Not where another place is: who asks may have been told a wrong address for itself.
        """
        node = self._node
        if not node.peers.may_be_at(asker.place, asker.peer, asker.incarnation):
            return
        known = self._askers.get(asker.peer)
        if known is not None or len(self._askers) < ASKERS_MAX:
            self._askers[asker.peer] = (asker.place, now_ns + ASKER_NS)
            if known is None or known[0] != asker.place:
                node.traffic.set_targets()

    def forget(self, now_ns: int) -> None:
        """Drops askers whose time is over, but for whom a link leads to: they ask no more because they are dialled."""
        if not self._askers:
            return
        node = self._node
        kept = {
            address: asker
            for address, asker in self._askers.items()
            if asker[1] >= now_ns
            or (node.peers.reaches(address) and not node.traffic.knows(address, asker[0]))
        }
        if len(kept) < len(self._askers):
            self._askers = kept
            node.traffic.set_targets()

    # --- what is known by it

    def targets(self) -> dict[str, str]:
        """Further peer addresses to be dialled: address to place."""
        found = {address: place for address, (place, _until_ns) in self._askers.items()}
        at = self._told_leader()
        if at is not None:
            found[at.address] = at.place
        return found

    def addresses_of(self, place: str) -> list[str]:
        """Where a place is by the word of another member: never its own."""
        at = self._told_leader()
        return [at.address] if at is not None and at.place == place else []

    def _told_leader(self) -> LeaderAt | None:
        """Also for a learner, until a snapshot says where the members are."""
        state = self._node.state
        return self._leader_at if state is None or not state.members.records else None

    # --- what we say

    def ask_to_be_dialled(self, now_ns: int) -> None:
        """Tells peers that we reach, and that have no link to us, where we are."""
        node = self._node
        if node.settings.standalone or node.raft is None or now_ns < self._dial_me_ns:
            return
        self._dial_me_ns = now_ns + DIAL_ME_NS
        ask = DialMe(node.settings.place, node.incarnation, node.place.peer)
        for peer in node.peers.one_way(now_ns):
            if peer.format >= 2:
                node.peers.send(peer.facts.incarnation, PeerKind.MEMBERSHIP, encode(ask))
