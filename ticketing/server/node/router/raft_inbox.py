"""Pass Raft messages from the members of this domain to Raft."""

from typing import Final

from ticketing.server.node.bootstrap.driver import BootstrapDriver
from ticketing.server.node.iteration import Iteration
from ticketing.server.node.leader.transitions import Leadership
from ticketing.server.node.membership.removal import RemovalNotices
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.peers.rollback_detection import RollbackDetector
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.node.state.members import MemberRecord
from ticketing.server.raft import messages as raft_messages
from ticketing.server.raft.core import Raft
from ticketing.server.raft.types import Member

DOMAIN_TAG_BYTES: Final = 8


class RaftInbox:
    """Drops messages from other domains and from non-members, and tells a removed sender to stop."""

    def __init__(
        self,
        local: LocalProcess,
        peers: Peers,
        iteration: Iteration,
        leadership: Leadership,
        bootstrap: BootstrapDriver,
        observed: RollbackDetector,
    ) -> None:
        self.foreign_messages = 0
        """The number of Raft messages dropped because they belong to another domain."""
        self.known_members: dict[int, Member] = {}
        """A cache of accepted Raft senders by incarnation. Clear it when the members change."""
        self._local = local
        self._peers = peers
        self._iteration = iteration
        self._leadership = leadership
        self._bootstrap = bootstrap
        self._observed = observed
        self._removals = RemovalNotices(peers)

    def reset(self) -> None:
        """Forget the previous domain. Terms and node ids start over in each domain."""
        self._observed.clear()
        self._removals = RemovalNotices(self._peers)

    def member_removed(self, record: MemberRecord, now_ns: int) -> None:
        """Forget a member whose removal was applied, and notify it unless it is this process."""
        self._observed.forget(record.member)
        if record.incarnation != self._local.incarnation:
            self._removals.removed(record, now_ns)

    def receive(self, peer: LinkPeer, payload: bytes, now_ns: int) -> None:
        """Handle a RAFT frame. `now_ns` must have been read after its bytes."""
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
            sender = identify(peer, member)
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


def identify(peer: LinkPeer, member: MemberState) -> Member | None:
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
