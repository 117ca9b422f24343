"""Decide which snapshot to send, and install those that arrive."""

from collections.abc import Callable

from ticketing.server.locks.table.restore import BadSnapshot
from ticketing.server.locks.table.table import LockTable
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.handshake import LinkPeer
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Link, Shell
from ticketing.server.node.snapshots import stream
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.node.state.replicated import ReplicatedState
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import Role
from ticketing.server.raft.progress import Flow
from ticketing.server.raft.quorum import majority
from ticketing.server.raft.types import Member
from ticketing.server.raft.validation import check_base

SNAPSHOT = "snapshot"


class SnapshotManager:
    """Sends at most one snapshot at a time, and keeps a receiver for each inbound snapshot link."""

    def __init__(
        self,
        local: LocalProcess,
        shell: Shell,
        peers: Peers,
        install: Callable[[MemberState, ReplicatedState], None],
        discard: Callable[[LockTable], None],
    ) -> None:
        """`install` replaces the member's state. `discard` frees an unused table in slices."""
        self._local, self._shell = local, shell
        self._peers = peers
        self._install = install
        self._discard = discard
        self.sender: stream.SnapshotSender | None = None
        self._link: Link | None = None
        """The link dialed for `sender`."""
        self.receivers: dict[Link, stream.SnapshotReceiver] = {}

    @property
    def busy(self) -> bool:
        """Whether `step` has work."""
        if self.sender is not None:
            return True
        return bool(self.receivers) and any(receiver.finishing for receiver in self.receivers.values())

    def step(self, member: MemberState, now_ns: int) -> None:
        """Run one slice of every transfer."""
        if self.sender is not None:
            self._step_sender(self.sender, member.raft, now_ns)
        for link in list(self.receivers):
            try:
                self._step_receiver(link, member)
            except BadSnapshot as error:
                self._shell.log(
                    "warning",
                    "bad snapshot",
                    message="Discarded an invalid snapshot.",
                    remote=link.address,
                    reason=str(error),
                )
                self._peers.close(link, now_ns)

    def link_down(self, link: Link) -> None:
        """Abandon the transfer on a closed link, in either direction."""
        receiver = self.receivers.pop(link, None)
        if receiver is not None and (unfinished := receiver.abandon()) is not None:
            self._discard(unfinished)
        if link is self._link:
            self.stop_sending()

    # --- sending

    def send_to(self, peer: Member, member: MemberState, now_ns: int) -> None:
        """Start a snapshot for a peer that cannot catch up from the log. Raft asks again if this does nothing."""
        raft, record = member.raft, member.state.members.find(peer)
        if record is None or not self._peers.is_up(peer.incarnation):
            return
        if self.sender is not None:
            if not _preempts(raft, peer, self.sender.member, now_ns):
                return
            self._shell.log(
                "warning",
                "snapshot given up for another",
                message="Postponed a snapshot, because another member needs one first.",
                of=str(self.sender.member),
                to=record.place,
            )
            self.stop_sending()
        base, rate = raft.snapshot_base(), self._local.settings.snapshot_bytes_per_s
        if raft.snapshot_begun(peer, base, now_ns):
            self.sender = stream.SnapshotSender(self._shell, peer, member.state, base, rate)
            self._link = self._peers.dial_snapshot(record.peer)
            self._shell.log("info", "sending a snapshot", to=record.place, keys=self.sender.total_records)

    def progress(self, peer: Member) -> str:
        """Describe the snapshot to a peer, or return "" if there is none."""
        sender = self._sender_to(peer.incarnation)
        return (
            "" if sender is None else f"snapshot: {sender.sent_records} of {sender.total_records} keys sent"
        )

    def percent(self, peer: Member) -> int | None:
        """Return how much of the snapshot to a peer has been sent, if there is one."""
        sender = self._sender_to(peer.incarnation)
        return None if sender is None else 100 * sender.sent_records // max(1, sender.total_records)

    def link_up(self, peer: LinkPeer, link: Link) -> None:
        """Start streaming, if the dialed link reached the intended process."""
        sender = self._sender_to(peer.facts.incarnation)
        if sender is not None and link is self._link:
            sender.connected(link)
        else:
            self._peers.close(link, self._shell.elapsed_ns())

    def writable(self, link: Link, now_ns: int) -> None:
        """Continue after the link's write buffer has drained."""
        if self.sender is not None and self.sender.link is link and self._local.member is not None:
            self._step_sender(self.sender, self._local.member.raft, now_ns)

    def drop(self, peer: Member) -> None:
        """Abandon the snapshot to a peer, if there is one."""
        if self._sender_to(peer.incarnation) is not None:
            self.stop_sending()

    def stop_sending(self) -> None:
        """Abandon the outgoing snapshot, even if its link is still being dialed."""
        if (sender := self.sender) is not None and self._local.member is not None:
            self._close(sender)
            self._local.member.raft.snapshot_failed(sender.member, self._shell.elapsed_ns())

    def _sender_to(self, incarnation: int) -> stream.SnapshotSender | None:
        return (
            self.sender if self.sender is not None and self.sender.member.incarnation == incarnation else None
        )

    def _close(self, sender: stream.SnapshotSender) -> None:
        link, self._link, self.sender = self._link, None, None
        sender.close()
        if link is not None:
            self._peers.close(link, self._shell.elapsed_ns())

    def _step_sender(self, sender: stream.SnapshotSender, raft: Raft, now_ns: int) -> None:
        sender.step(now_ns)
        if sender.stalled(now_ns):
            self._shell.log(
                "warning",
                "snapshot stalled",
                message="A snapshot made no progress and will be retried.",
                member=str(sender.member),
                peer=next(
                    (each.place for each in self._local.member_records if each.member == sender.member), None
                ),
            )
            self.stop_sending()
        elif not _needs_snapshot(raft, sender.member):
            self._close(sender)  # The peer's `Installed` message was lost.

    # --- receiving

    def stop_receiving(self) -> None:
        """Close all inbound snapshot links."""
        for link in list(self.receivers):
            self._peers.close(link, self._shell.elapsed_ns())

    def receive(self, peer: LinkPeer, link: Link, payload: bytes, now_ns: int) -> None:
        """Handle a SNAPSHOT frame. Lease timestamps depend on `now_ns`, so read it after the frame's bytes.

        Raises `BadSnapshot` or `msgspec.DecodeError` if the caller must close the link.
        """
        message, member = stream.decode(payload), self._local.member
        if member is None:
            return
        if isinstance(message, stream.Installed):
            sender = self._sender_to(peer.facts.incarnation)
            if sender is not None and message.index == sender.base.index:
                self._close(sender)
                member.raft.snapshot_done(sender.member, now_ns)
        elif peer.purpose == SNAPSHOT and peer.domain != member.state.domain.domain_id:
            self._peers.close(link, now_ns)  # This process has changed its domain since the handshake.
        elif peer.purpose == SNAPSHOT:
            if link not in self.receivers:
                self.receivers[link] = stream.SnapshotReceiver(member.state.domain.domain_id)
            if isinstance(message, stream.Begin):
                check_base(member.raft.term, message.base)
            self.receivers[link].receive(message, now_ns)
            self._step_receiver(link, member)

    def _step_receiver(self, link: Link, member: MemberState) -> None:
        receiver = self.receivers[link]
        if not receiver.finishing:
            return
        state, base, now_ns = receiver.step(), receiver.base, self._shell.elapsed_ns()
        if state is None:
            link.logic.heard_ns = (
                now_ns  # The link is silent while the table is built, but it is not abandoned.
            )
            return
        del self.receivers[link]
        # A leader's log covers any earlier leader's snapshot, and its lock manager refers to the current table.
        if member.raft.role is Role.LEADER or not member.raft.restore(base, now_ns):
            self._discard(state.table)
        else:
            self._install(member, state)
            self._shell.log("info", "snapshot installed", index=base.index, keys=len(state.table.held))
        installed = stream.encode(stream.Installed(base.index))
        self._peers.send(link.logic.peer.facts.incarnation, PeerKind.SNAPSHOT, installed)


def _needs_snapshot(raft: Raft, peer: Member) -> bool:
    progress = raft.progress(peer)
    return progress is None or progress.state is Flow.SNAPSHOT


def _preempts(raft: Raft, peer: Member, current: Member, now_ns: int) -> bool:
    """Return whether `peer` goes first: `current` is silent, or is a learner while a majority needs `peer`."""

    def responds(member: Member) -> bool:
        progress = raft.progress(member)
        return progress is not None and now_ns - progress.heard_ns <= stream.SILENT_NS

    configuration = raft.configuration
    needed = any(
        sum(responds(voter) and not _needs_snapshot(raft, voter) for voter in half) < majority(len(half))
        for half in (configuration.voters, configuration.outgoing)
        if peer in half
    )
    return not responds(current) or (needed and not configuration.is_voter(current))
