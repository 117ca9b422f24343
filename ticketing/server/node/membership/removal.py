"""Tell removed members that they must stop."""

from collections import deque

from ticketing.common.units import SECOND
from ticketing.server.node.membership.messages import Removed, encode
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.state.members import MemberRecord
from ticketing.server.node.state.replicated import ReplicatedState
from ticketing.server.raft.types import Member

REMEMBERED_MAX = 64


class RemovalNotices:
    """Notifies a removed member at its removal, and at most once a second while it keeps sending."""

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._removed: deque[MemberRecord] = deque(maxlen=REMEMBERED_MAX)
        self._notified_ns: dict[int, int] = {}

    def removed(self, record: MemberRecord, now_ns: int) -> None:
        """Notify a member whose removal was just applied."""
        self._removed.append(record)
        self._notify(record.member, record.place, now_ns)

    def non_member_heard(self, peer: LinkPeer, state: ReplicatedState, now_ns: int) -> None:
        """Notify the sender of a Raft message if it was removed."""
        # An initial voter's links predate the domain, so their handshake does not name its node id.
        record = next(
            (record for record in self._removed if record.incarnation == peer.facts.incarnation), None
        )
        if record is not None:
            self._notify(record.member, record.place, now_ns)
        elif peer.domain == state.domain.domain_id and state.members.removed(peer.facts.node_id):
            self._notify(peer.member, peer.place, now_ns)

    def _notify(self, member: Member, name: str, now_ns: int) -> None:
        last_ns = self._notified_ns.get(member.incarnation)
        if last_ns is not None and now_ns - last_ns < SECOND:
            return
        self._notified_ns[member.incarnation] = now_ns
        if len(self._notified_ns) > REMEMBERED_MAX:
            del self._notified_ns[next(iter(self._notified_ns))]
        notice = Removed(*member, f"another process has replaced {name}")
        self._peers.send(member.incarnation, PeerKind.MEMBERSHIP, encode(notice))
