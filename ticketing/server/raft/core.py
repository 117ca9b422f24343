"""The Raft entry point. It takes messages, time and proposals, and produces one `Output` per iteration.

Nothing is persisted while a member runs. That is safe because a process returns as the same `Member` only with the
result of `Raft.save`, taken after that member's last message.
"""

import random
from typing import Final, assert_never

from ticketing.server.raft.election import Election, Role
from ticketing.server.raft.follower import Follower
from ticketing.server.raft.log import ENTRY_OVERHEAD
from ticketing.server.raft.membership import ChangeRefused
from ticketing.server.raft.messages import (
    AppendEntries,
    AppendRefusal,
    AppendReply,
    Message,
    PreVoteAnswer,
    PreVoteRequest,
    StaleTerm,
    TimeoutNow,
    VoteAnswer,
    VoteRequest,
)
from ticketing.server.raft.output import Output
from ticketing.server.raft.progress import ProgressView
from ticketing.server.raft.replica import Replica
from ticketing.server.raft.replication import Replication
from ticketing.server.raft.types import (
    Base,
    Configuration,
    ConfigurationChange,
    EntryKind,
    Member,
    RaftSettings,
    SavedLog,
)
from ticketing.server.raft.validation import check_message

_COMMANDS: Final = EntryKind.COMMANDS

COMPACTED_AT_ONCE = 10_000
"""The number of entries dropped per iteration, which takes a few milliseconds."""


class Raft:
    """One Raft member. `now_ns` must never decrease. Call `take_output` after each batch of other calls.

    `base` is `BLANK` for a joining process, `first_base` for an initial voter, and otherwise a snapshot's base.
    `term` and `vote` carry over the state of a process that has already sent messages.
    """

    __slots__ = (
        "_barriers_begun",
        "_compact_above",
        "_compacting",
        "_election",
        "_follower",
        "_replica",
        "_reported",
        "me",
        "refused_incarnations",
    )

    def __init__(
        self,
        me: Member,
        base: Base,
        settings: RaftSettings,
        rng: random.Random,
        now_ns: int,
        *,
        term: int | None = None,
        vote: Member | None = None,
    ) -> None:
        assert settings.election_timeout_min_ns >= settings.leader_lease_ns, settings
        assert settings.election_timeout_max_ns > settings.election_timeout_min_ns, settings
        # A domain's initial state is in no entry, so its log must start where only a snapshot can reach.
        assert bool(base.configuration.voters) == (base.index > 0), base
        self.me = me
        self._replica = Replica(me, base, settings, rng, base.term if term is None else term, vote)
        self._election = Election(self._replica, now_ns)
        self._follower = Follower(self._replica)
        self._barriers_begun = 0
        self._compact_above = settings.log_keep_bytes + (settings.log_keep_bytes >> 3)
        self._compacting = False
        self._reported: tuple[Role, int, Member | None] = (Role.FOLLOWER, self._replica.term, None)
        self.refused_incarnations = 0
        """The number of messages dropped because their node id belongs to another incarnation."""

    @staticmethod
    def resume(me: Member, saved: SavedLog, settings: RaftSettings, rng: random.Random, now_ns: int) -> Raft:
        """Continue as a follower from the result of `save`, with a state machine at its applied index."""
        raft = Raft(me, saved.base, settings, rng, now_ns, term=saved.term, vote=saved.vote)
        raft._replica.load(saved)
        return raft

    def save(self) -> SavedLog:
        """Return the term, vote and log for `resume`. No message may be sent afterwards."""
        return self._replica.save()

    # --- status

    @property
    def role(self) -> Role:
        """The current role."""
        return self._election.role

    @property
    def term(self) -> int:
        """The latest term seen."""
        return self._replica.term

    def leads(self, term: int) -> bool:
        """Return whether this member is the leader, and in this term."""
        return self._election.leader_state is not None and self._replica.term == term

    @property
    def vote(self) -> Member | None:
        """The vote cast in the current term."""
        return self._replica.vote

    @property
    def leader(self) -> Member | None:
        """The current leader, if known."""
        return self._election.leader

    @property
    def commit_index(self) -> int:
        """The highest index known to be committed."""
        return self._replica.commit_index

    @property
    def applied_index(self) -> int:
        """The highest index returned in `Output.committed` or restored from a snapshot."""
        return self._replica.applied_index

    @property
    def last_index(self) -> int:
        """The index of the last entry."""
        return self._replica.log.last_index

    @property
    def last_term(self) -> int:
        """Term of the last entry."""
        return self._replica.log.last_term

    @property
    def configuration(self) -> Configuration:
        """The configuration in effect, which is the newest one in the log."""
        return self._replica.configurations.newest

    @property
    def configuration_index(self) -> int:
        """The index at which `configuration` took effect."""
        return self._replica.configurations.newest_index

    @property
    def committed_configuration(self) -> Configuration:
        """The newest committed configuration."""
        return self._replica.configurations.at(self._replica.commit_index)

    @property
    def own_term_committed(self) -> bool:
        """Whether this is the leader and has committed an entry of its term, and with it all earlier commits."""
        leader_state = self._election.leader_state
        return leader_state is not None and leader_state.own_term_committed

    @property
    def confirmed(self) -> bool:
        """Whether this is the leader and is not waiting for confirmation after an event-loop stall."""
        leader_state = self._election.leader_state
        return leader_state is not None and leader_state.confirmed

    @property
    def leader_heard_ns(self) -> int:
        """When this member last heard from another leader, or 0 if it never has."""
        return self._election.heard_ns

    @property
    def leader_heard_term(self) -> int:
        """The term of the leader that `leader_heard_ns` refers to."""
        return self._election.heard_term

    @property
    def transferring(self) -> Member | None:
        """The target of the leadership transfer in progress."""
        leader_state = self._election.leader_state
        return (
            leader_state.transfer.target
            if leader_state is not None and leader_state.transfer is not None
            else None
        )

    @property
    def next_deadline_ns(self) -> int:
        """When `tick` is due."""
        leader_state = self._election.leader_state
        if leader_state is None:
            return self._election.deadline_ns
        return min(leader_state.next_deadline_ns, leader_state.replication.batch_due_ns)

    def electable_from(self) -> int:
        """Return the log index that a voter needs in order to be elected once this leader is gone.

        If a voter has less, the other voters may be unable to send it the rest. They may have compacted those entries,
        its log may have diverged for several terms, or it may not know whom to ask. A majority always has this index.
        """
        replica, leader_state = self._replica, self._election.leader_state
        if leader_state is None or replica.commit_index < leader_state.term_start_index:
            return 0
        kept_after = replica.log.base_keeping(replica.commit_index, replica.settings.log_keep_bytes)
        changed_at = replica.configurations.newest_index
        if changed_at > replica.commit_index:
            changed_at = replica.configurations.previous_index
        return max(kept_after, leader_state.term_start_index, changed_at)

    def progress(self, member: Member) -> ProgressView | None:
        """Return a member's replication progress. Return None for a non-member, or if this is not the leader."""
        leader_state = self._election.leader_state
        return None if leader_state is None else leader_state.replication.view(member)

    def reported_state(self) -> tuple[int, Member | None, int]:
        """Return term, vote and last index, which a peer handshake reports for rollback detection."""
        return self._replica.term, self._replica.vote, self._replica.log.last_index

    # --- messages and time

    def step(self, sender: Member, message: Message, now_ns: int) -> None:
        """Handle a message from any authenticated process of this domain, even one outside the configuration.

        Raises:
            InvalidMessageError: No correct member could have sent this message.

        """
        replica = self._replica
        if sender[0] == replica.me[0] or replica.configurations.has_other_incarnation(
            sender, replica.commit_index
        ):
            self.refused_incarnations += 1
            return
        election = self._election
        leader_state = election.leader_state
        check_message(replica, None if leader_state is None else leader_state.replication, message)
        if type(message) is AppendReply and message.term == replica.term:
            if leader_state is not None:
                leader_state.on_reply(sender, message, now_ns)
        elif type(message) is AppendEntries and message.term >= replica.term:
            election.follow(message.term, sender, now_ns)
            self._follower.on_append(sender, message, now_ns)
        else:
            self._step_other(sender, message, now_ns)

    def _step_other(self, sender: Member, message: Message, now_ns: int) -> None:
        """Handle everything except steady replication."""
        replica, election = self._replica, self._election
        match message:
            case AppendEntries():
                replica.send(sender, StaleTerm(replica.term))
            case AppendRefusal() if message.term == replica.term:
                if election.leader_state is not None:
                    election.leader_state.on_refusal(sender, message, now_ns)
            case PreVoteRequest():
                election.on_pre_vote_request(sender, message, now_ns)
            case PreVoteAnswer():
                election.on_pre_vote_answer(sender, message, now_ns)
            case VoteRequest():
                election.on_vote_request(sender, message, now_ns)
            case VoteAnswer():
                election.on_vote_answer(sender, message, now_ns)
            case TimeoutNow():
                if message.term < replica.term:
                    replica.send(sender, StaleTerm(replica.term))
                    return
                election.on_timeout_now(message.term, now_ns)
            case StaleTerm() | AppendReply() | AppendRefusal():
                if message.term > replica.term:
                    election.enter_term(message.term, now_ns)
            case _:
                assert_never(message)

    def tick(self, now_ns: int) -> None:
        """Run the timers that are due. An early call is cheap."""
        self._election.tick(now_ns)

    def after_stall(self, stall_ns: int, now_ns: int) -> None:
        """Account for an event-loop stall. Call this before `tick`; socket input may come before or after.

        Timers count at most one heartbeat interval of the stall. After a stall longer than the minimum election
        timeout another leader may exist, so a leader is not `confirmed` until a majority acknowledges a new round.
        """
        settings = self._replica.settings
        shift = stall_ns - settings.heartbeat_ns
        if shift > 0:
            self._election.shift(shift, now_ns)
        leader_state = self._election.leader_state
        if leader_state is not None and stall_ns > settings.election_timeout_min_ns:
            leader_state.require_confirmation()

    def campaign(self, now_ns: int) -> None:
        """Start an election at once, without a PreVote. Use this only when no leader can exist yet."""
        self._election.on_timeout_now(self._replica.term, now_ns)

    def leader_gone(self, now_ns: int) -> None:
        """Schedule an early election, because the leader's process is known to have exited."""
        self._election.forget_leader(now_ns)

    # --- proposals

    def budgets(self) -> tuple[int, int]:
        """Return how many bytes `propose` accepts, and how many more it accepts with `reserved`."""
        leader_state = self._election.leader_state
        if leader_state is None or leader_state.transfer is not None:
            return 0, 0
        total = leader_state.budget(reserved=True) - ENTRY_OVERHEAD
        if total <= 0:
            return 0, 0
        reserved = self._replica.settings.uncommitted_bytes_reserved
        return (total - reserved, reserved) if total > reserved else (0, total)

    def propose(self, data: bytes, now_ns: int, *, decoded: object = None, reserved: bool = False) -> int:
        """Append an entry and return its index. Return 0 on a non-leader, during a transfer, or without budget.

        `now_ns` becomes the entry's timestamp, so sample it after reading the requests behind `data`. `reserved`
        allows use of the reserved budget. The entry counts only once it appears in `Output.committed` with this
        index and term.
        """
        leader_state = self._election.leader_state
        if (
            leader_state is None
            or leader_state.transfer is not None
            or len(data) + ENTRY_OVERHEAD > leader_state.budget(reserved)
        ):
            return 0
        return self._replica.append_own(_COMMANDS, data, now_ns, decoded).index

    def propose_configuration(self, change: ConfigurationChange, now_ns: int) -> int:
        """Append a configuration change and return its index. Raises `ChangeRefused` without changing anything.

        Learners change in one step. Voters change through a joint configuration (`membership.swapping`). Whichever
        leader commits that appends the final configuration, with an empty `context`.
        """
        leader_state = self._election.leader_state
        if leader_state is None:
            raise ChangeRefused("not_leader")
        return leader_state.change(change, now_ns)

    def begin_barrier(self) -> int:
        """Begin a read barrier and return its id, or 0 on a non-leader. Calls in one iteration share an id.

        The id appears in `Output.barriers` once a majority has acknowledged a later round, an entry of this term is
        committed, and all entries committed so far have been output. If leadership ends first, it appears in
        `Output.barriers_lost`.
        """
        leader_state = self._election.leader_state
        if leader_state is None:
            return 0
        self._barriers_begun += 1
        return leader_state.begin_barrier(self._barriers_begun)

    def send_heartbeat(self) -> None:
        """Tell every member the commit index with the next output. A non-leader does nothing."""
        if self._election.leader_state is not None:
            self._election.leader_state.want_round()

    def transfer(self, target: Member, now_ns: int) -> str | None:
        """Start a leadership transfer. Proposals are refused until it completes or times out.

        Returns:
            None on success, otherwise not_leader, already_leader, transferring, not_voter or rolled_back.

        """
        leader_state = self._election.leader_state
        return "not_leader" if leader_state is None else leader_state.begin_transfer(target, now_ns)

    # --- links and snapshots; for uniformity these all take the time, although not all of them use it

    def link_up(self, member: Member, now_ns: int) -> None:  # noqa: ARG002
        """Handle a new link. Messages in flight on the old one count as lost."""
        self._renew_link(member)

    def link_down(self, member: Member, now_ns: int) -> None:  # noqa: ARG002
        """Handle a closed link."""
        self._renew_link(member)

    def _renew_link(self, member: Member) -> None:
        leader_state = self._election.leader_state
        if leader_state is not None:
            leader_state.replication.renew_link(member)

    def snapshot_begun(self, member: Member, base: Base, now_ns: int) -> bool:  # noqa: ARG002
        """Retain the log after `base` while the member receives a snapshot, up to a limit (see `Output.given_up`).

        Return False if this is not the member's leader, or the log is already compacted beyond `base`.
        """
        leader_state = self._election.leader_state
        return leader_state is not None and leader_state.replication.snapshot_begun(member, base)

    def snapshot_done(self, member: Member, now_ns: int) -> None:  # noqa: ARG002
        """Resume replication to a member that has installed its snapshot."""
        leader_state = self._election.leader_state
        if leader_state is not None:
            leader_state.replication.snapshot_done(member)

    def snapshot_failed(self, member: Member, now_ns: int) -> None:  # noqa: ARG002
        """Handle a failed stream. The member reappears in `Output.snapshots_wanted` if it still needs a snapshot."""
        leader_state = self._election.leader_state
        if leader_state is not None:
            leader_state.replication.snapshot_failed(member)

    def restore(self, base: Base, now_ns: int) -> bool:
        """Adopt a snapshot. Call this before replacing the state machine, and replace it only if this returns True.

        A `base` at or before the commit index is refused. Later entries are kept only if the log contains `base`.
        """
        replica = self._replica
        if not replica.restore(base):
            return False
        self._election.on_restored(base.term, now_ns)
        leader = self._election.leader
        if leader is not None and leader != replica.me:
            self._follower.on_restored(leader, base)
        return True

    def snapshot_base(self) -> Base:
        """Return the base for a snapshot of a state machine that has applied all output so far."""
        return self._replica.base_at_applied()

    # --- output

    @property
    def has_output(self) -> bool:
        """False if `take_output` certainly has nothing, for example after a redundant acknowledgement."""
        replica, election = self._replica, self._election
        if (
            replica.outbox
            or replica.applied_index < replica.commit_index
            or election.barriers_lost
            or self._compacting
            or self._reported != (election.role, replica.term, election.leader)
        ):
            return True
        leader_state = election.leader_state
        return self._follower.has_pending_ack if leader_state is None else leader_state.has_output

    def take_output(self, now_ns: int) -> Output:
        """Return the work since the last call. A member gets at most one append, unless its size splits it."""
        replica = self._replica
        election = self._election
        output = Output()
        apply = True
        if election.leader_state is None:
            apply = not self._follower.delays_apply()
            self._follower.flush()
        elif not election.leader_state.flush(now_ns):
            election.become_follower(now_ns)
        if apply and replica.applied_index < replica.commit_index:
            output.committed = replica.take_committed()
            output.committed_left = replica.applied_index < replica.commit_index
        leader_state = election.leader_state
        if self._compacting or (output.committed and replica.log.size > self._compact_above):
            self._compact(None if leader_state is None else leader_state.replication)
        if leader_state is not None:
            if leader_state.confirm_round or leader_state.barriers.pending:
                output.barriers = leader_state.completed_barriers()
            replication = leader_state.replication
            if replication.snapshots_wanted or replication.given_up or replication.rolled_back:
                replication.report(output.snapshots_wanted, output.given_up, output.rolled_back)
        if election.barriers_lost:
            output.barriers_lost, election.barriers_lost = election.barriers_lost, []
        if replica.outbox:
            output.messages, replica.outbox = replica.outbox, []
        current = (election.role, replica.term, election.leader)
        if current != self._reported:
            self._reported = current
            output.role_changed = True
        return output

    def _compact(self, replication: Replication | None) -> None:
        """Drop applied entries beyond `log_keep_bytes`.

        Waiting for an excess of one eighth amortizes the cost. Log retained for a snapshot can be far larger, so it
        is dropped in slices.
        """
        replica = self._replica
        log = replica.log
        keep = replica.settings.log_keep_bytes
        upto = replica.applied_index
        if log.bytes_between(log.base_index, upto) <= self._compact_above:
            self._compacting = False
            return
        base = log.base_keeping(upto, keep)
        if replication is not None:
            base = replication.keep_from(base, upto)
        self._compacting = base > log.base_index + COMPACTED_AT_ONCE
        base = min(base, log.base_index + COMPACTED_AT_ONCE)
        if base > log.base_index:
            log.compact(base)
            replica.configurations.compact(base)
