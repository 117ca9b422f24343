"""Pass covers from the leader to the disk, and acknowledgements back."""

from dataclasses import dataclass

import msgspec

from ticketing.server.node.bootstrap.covers import CoverAck, decode_cover
from ticketing.server.node.bootstrap.journal import LeaseJournal
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.router.dispatch import PeerFrame
from ticketing.server.node.state.local import LocalProcess


@dataclass(eq=False)
class CoverInbox:
    """Handles COVER frames."""

    _local: LocalProcess
    _peers: Peers
    _journal: LeaseJournal
    _leadership: Leadership

    def receive(self, frame: PeerFrame) -> None:
        """Count an acknowledgement, or store a cover of the current term."""
        message, member, issuer = decode_cover(frame.payload), self._local.member, self._leadership.covers
        if member is None or not self._journal.cover.directory:
            return
        if isinstance(message, CoverAck):
            if issuer is not None:
                issuer.acknowledged(frame.peer.facts.incarnation, message)
                issuer.step(frame.now_ns)
        elif message.cover.version[:2] == (member.state.domain.first_token, member.raft.term):
            self._journal.store_cover(message.cover)
            self.acknowledge(frame.now_ns)

    def acknowledge(self, now_ns: int) -> None:
        """Tell the leader what this node's disk guarantees."""
        member, ack = self._local.member, self._journal.cover.ack
        if self._leadership.covers is not None:
            self._leadership.covers.step(now_ns)
        elif ack is not None and member is not None and member.raft.leader is not None:
            self._peers.send(member.raft.leader.incarnation, PeerKind.COVER, msgspec.msgpack.encode(ack))
