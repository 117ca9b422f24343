"""Stop this process, with the leader's approval if possible. `stop_approval` makes the decisions."""

from collections.abc import Callable, Iterator

import msgspec

from ticketing.common.units import MS, SECOND
from ticketing.server.node.bootstrap.journal import LeaseJournal
from ticketing.server.node.clients import Clients
from ticketing.server.node.membership.messages import StopMessage, StopRequest, encode
from ticketing.server.node.membership.rejoin import FAILED, REMOVED, START_AGAIN, START_OVER, removed
from ticketing.server.node.membership.stop_approval import (
    REQUEST_EVERY_NS,
    KeepRunning,
    PendingStops,
    RequestApproval,
    StopAttempt,
    StopNow,
    TransferLeadership,
)
from ticketing.server.node.membership.stopped_peers import SaveNotice, StoppedPeers
from ticketing.server.node.peers.framing import PeerKind
from ticketing.server.node.peers.links import Peers
from ticketing.server.node.shell import Shell
from ticketing.server.node.snapshots import saved_state
from ticketing.server.node.state.local import LocalProcess, MemberState
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import Role
from ticketing.server.raft.types import Member

APPROVAL_TIMEOUT_NS = 5 * SECOND
"""How long an operator's stop request waits. This spans the second in which a new leader approves nothing."""


class Shutdown:
    """Runs a graceful shutdown, and is the one path to a clean exit."""

    def __init__(
        self,
        local: LocalProcess,
        shell: Shell,
        peers: Peers,
        clients: Clients,
        journal: LeaseJournal,
        stops: PendingStops,
        stopped: StoppedPeers,
        transfer_leadership: Callable[[int], str | None],
        awaited_keys: Callable[[MemberState], tuple[bytes, ...]],
    ) -> None:
        self._local, self._shell = local, shell
        self._peers = peers
        self._clients = clients
        self._journal = journal
        self._stops = stops
        self._stopped = stopped
        self._transfer_leadership = transfer_leadership
        self._awaited_keys = awaited_keys
        self._awaited: tuple[bytes, ...] = ()
        self._absent: dict[int, int] = {}
        self._exits: tuple[int, ...] = ()
        self._callbacks: list[Callable[[bool, str], None]] = []
        self._exiting = False
        self._restart = False
        self._discard = False
        """The operator wants the next process to start empty."""
        self._notice_ns = shell.elapsed_ns()
        self._transfers_logged: set[str | None] = set()
        """The outcomes that this stop has logged, because a blocked leader tries again every second."""

    @property
    def stopping(self) -> bool:
        """Whether a graceful shutdown is in progress."""
        return self._stops.own is not None

    @property
    def waiting_for(self) -> str:
        """Why this process has not stopped yet, or "" if it is not stopping."""
        return "" if self._stops.own is None else self._stops.own.waiting_for

    def begin_stop(self, now_ns: int, *, force: bool, discard: bool = False) -> None:
        """Handle a stop signal. `force`, or a second signal, stops the process at once. `discard` saves no state."""
        if self._exiting:
            return
        self._restart, self._discard = False, self._discard or discard
        current, attempt = self._stops.own, StopAttempt(now_ns, self._local.settings.stop_wait_ns)
        if force or (current is not None and not current.optional):
            self.exit(0, "stopped at once")
        elif current is not None:
            self._stops.own = attempt  # The signal makes an operator's request mandatory.
        else:
            self._start(attempt, now_ns)

    def request_stop(
        self,
        now_ns: int,
        done: Callable[[bool, str], None],
        *,
        restart: bool,
        discard: bool = False,
        may_halt: bool = False,
    ) -> None:
        """Stop only if the leader approves in time. Call `done` once with the decision and its reason.

        With `restart`, the exit status asks the supervisor to start a new process. For `may_halt`, see `StopAttempt`.
        """
        self._callbacks.append(done)
        if not self.stopping:
            self._restart, self._discard = restart, discard
            # Without any wait, every request would be refused, even the restart that undoes that setting.
            timeout_ns = min(APPROVAL_TIMEOUT_NS, self._local.settings.stop_wait_ns) or APPROVAL_TIMEOUT_NS
            self._start(StopAttempt(now_ns, timeout_ns, optional=True, may_halt=may_halt), now_ns)

    def _start(self, attempt: StopAttempt, now_ns: int) -> None:
        self._stops.own = attempt
        self._clients.stopping = True
        self._transfers_logged.clear()
        self.step(now_ns)

    def step(self, now_ns: int) -> None:
        """Advance the shutdown, if there is one."""
        attempt, member = self._stops.own, self._local.member
        if attempt is None:
            return
        if member is None or self._local.settings.standalone:
            self.exit(0, "stopped")
            return
        raft, saves = member.raft, not attempt.optional and self._can_save()
        if saves and now_ns >= self._notice_ns:
            self._notice_ns = now_ns + REQUEST_EVERY_NS
            self._announce_save()
        others = {*raft.configuration.voters, *raft.configuration.outgoing} - {raft.me}
        action = attempt.step(
            now_ns,
            me=raft.me,
            voter=raft.configuration.is_voter(raft.me) or raft.committed_configuration.is_voter(raft.me),
            leading=raft.role is Role.LEADER,
            leader=raft.leader,
            term=raft.term,
            leader_stops=raft.leader is not None and self._stops.wants_to_stop(raft.leader, now_ns),
            all_stop=saves and self._stopped.none_stays(others, self._peers.reachable()),
        )
        match action:
            case TransferLeadership():
                self._broadcast_request(raft, attempt)
                refused = self._transfer_leadership(now_ns)
                if refused not in self._transfers_logged:
                    self._transfers_logged.add(refused)
                    message = "Cannot transfer leadership yet." if refused else "Transferring leadership."
                    self._shell.log("info", "giving the lead away", message=message, refused=refused)
            case RequestApproval():
                self._broadcast_request(raft, attempt)
            case KeepRunning(reason):
                self._stops.own = None
                self._restart = self._discard = self._clients.stopping = False
                message = "The stop was not approved, so this node keeps running."
                self._shell.log("info", "no leave was given, so it stays", message=message, reason=reason)
                self._notify(reason, approved=False)
            case StopNow(reason, warning):
                if warning:
                    self._shell.log("error", "stopped without approval", message=reason)
                self._notify(reason, approved=not warning)
                self.exit(0, reason)

    def _broadcast_request(self, raft: Raft, attempt: StopAttempt) -> None:
        """Tell every member, or two stopping nodes could pass leadership back and forth and approve nothing."""
        request = encode(StopRequest(*raft.me, raft.term, attempt.if_halting))
        for member in raft.configuration.members():
            if member != raft.me:
                self._peers.send(member.incarnation, PeerKind.LEAVE, request)

    def receive(self, raft: Raft, sender: Member, message: StopMessage, now_ns: int) -> None:
        """Note that a member wants to stop, or handle the response to our own request."""
        if isinstance(message, StopRequest):
            self._stops.requested(sender, now_ns)
        elif self._stops.own is not None:
            assert self._local.member is not None
            stops = self._stops.wants_to_stop(sender, now_ns)
            self._stops.own.receive(
                message,
                sender,
                me=raft.me,
                leader=raft.leader,
                term=raft.term,
                sender_stops=stops,
                sender_name=self._local.member.state.members.name_of(sender),
            )
            self.step(now_ns)

    def removed(self, why: str) -> None:
        """Exit because this process is no longer a member."""
        member = self._local.member
        if member is not None and member.resumed_term:
            self.start_over(why)
        elif member is not None and member.was_voter:
            self.exit(*removed(why, voted=True))
        else:  # `why` calls every removal a replacement.
            self.exit(*removed("the leader's log says why", voted=False))

    def start_over(self, why: str) -> None:
        """Give up a member that the cluster cannot use, and continue as if no state had been saved."""
        state = "the resumed state" if self._local.resumes else "this member's state"
        self.exit(START_OVER, f"{state} is outdated, because {why}; starting again without it")

    def exit(self, status: int, reason: str) -> None:
        """Close all sessions, write the final lease bound, save the state and stop. Later calls do nothing."""
        if self._exiting:
            return
        self._exiting = True
        self._notify(reason, approved=True)
        if not status and self._restart:
            status, reason = START_AGAIN, f"{reason}; restart requested"
        self._shell.log("error" if status in (FAILED, REMOVED) else "info", "stopping", reason=reason)
        if self._local.member is not None:
            self._note_connections(self._local.member)
        self._clients.sessions.close_all("shutting_down")
        self._journal.close(self._local.member)
        if status in (0, START_AGAIN) and self._can_save():
            self._shell.save_at_exit(self._saved_parts, self._announce_save())
        self._shell.stop(status, reason)

    def _note_connections(self, member: MemberState) -> None:
        """Note the waiters and the absent members for the saved state, before this process closes its connections."""
        others = (each.incarnation for each in member.raft.configuration.members() if each != member.raft.me)
        self._absent = {each: 0 for each in others if not self._peers.linked(each)}
        self._exits, self._awaited = self._stopped.known_exits, self._awaited_keys(member)

    def _can_save(self) -> bool:
        """A learner without a snapshot has nothing to save."""
        member = self._local.member
        if member is None or not member.state.applied_index or not self._local.settings.resume_ns:
            return False
        return not self._discard and not self._shell.disk_fault()

    def _announce_save(self) -> int:
        """Tell the peers that this member will be able to resume, and return until when."""
        until_ms = (self._shell.wall_ns() + self._local.settings.resume_ns) // MS
        notice = msgspec.msgpack.encode(SaveNotice(until_ms))
        for peer in self._peers.reachable():
            self._peers.send(peer.facts.incarnation, PeerKind.SAVING, notice)
        return until_ms

    def _saved_parts(self) -> Iterator[bytes] | None:
        # Input can arrive while the shell closes the links, so the member may have left since `exit`.
        local, epoch = self._local, self._journal.epoch
        if local.member is None:
            return None
        stopped = self._absent | self._stopped.resumable
        return saved_state.encode(
            local, local.member, self._shell, epoch, stopped, self._exits, self._awaited
        )

    def _notify(self, reason: str, *, approved: bool) -> None:
        callbacks, self._callbacks = self._callbacks, []
        for done in callbacks:
            done(approved, reason)
