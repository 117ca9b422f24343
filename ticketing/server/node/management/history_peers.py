"""The node's part of copying the history: it names the peers, and carries frames whose content only the shell knows."""

from collections.abc import Callable
from typing import NamedTuple

from ticketing.common.units import MS
from ticketing.protocol.releases import FINISHED
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.state.local import LocalProcess


class HistoryPeer(NamedTuple):
    """A process of another node."""

    name: str
    incarnation: int
    resumes: int


class HistoryPeers:
    """Sends and receives nothing below cluster version 3."""

    def __init__(self, local: LocalProcess, peers: Peers) -> None:
        self._local = local
        self._peers = peers
        self.on_frame: Callable[[int, bytes], None] | None = None
        """Gets the sender's incarnation and the payload. It runs inside an iteration, so it must not block."""

    @property
    def own_name(self) -> str:
        """This node's name."""
        return self._local.spec.name

    @property
    def skew_ms(self) -> int:
        """How far the wall clocks of two nodes may differ."""
        return self._local.settings.delta_ns // MS

    @property
    def applied(self) -> tuple[str, int]:
        """The domain's id, and how far this node has applied its log. The index is 0 outside a domain."""
        member = self._local.member
        return ("", 0) if member is None else (member.state.domain.domain_id, member.state.applied_index)

    def sources(self) -> list[HistoryPeer]:
        """Return the peers that this node may copy from now. The leader is last, because locks wait for it."""
        member = self._local.member
        if member is None or not member.state.applied_index or self._local.cluster_version < FINISHED:
            return []
        leader = 0 if member.raft.leader is None else member.raft.leader.incarnation
        found = [
            HistoryPeer(peer.place, peer.facts.incarnation, peer.facts.resumes)
            for peer in self._peers.reachable()
            if self.is_linked(peer.facts.incarnation)
        ]
        return sorted(found, key=lambda peer: peer.incarnation == leader)

    def is_linked(self, incarnation: int) -> bool:
        """Return whether a process can both get a frame and reply to it."""
        return self._peers.joined(incarnation)

    def send(self, incarnation: int, payload: bytes) -> bool:
        """Send a frame. Return False if it was dropped."""
        return self._peers.send(incarnation, PeerKind.HISTORY, payload)

    def receive(self, incarnation: int, payload: bytes) -> None:
        """Pass a HISTORY frame to the shell."""
        if self.on_frame is not None and self._local.cluster_version >= FINISHED:
            self.on_frame(incarnation, payload)
