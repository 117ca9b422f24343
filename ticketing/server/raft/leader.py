"""State that exists only while this member is the leader."""

from typing import Any, Final

from ticketing.server.raft.barriers import Barriers
from ticketing.server.raft.membership import ChangeRefused, leaving_joint, problem
from ticketing.server.raft.messages import AppendRefusal, AppendReply, TimeoutNow, encode_change
from ticketing.server.raft.progress import Progress
from ticketing.server.raft.replica import Replica
from ticketing.server.raft.replication import Replication
from ticketing.server.raft.transfer import Transfer
from ticketing.server.raft.types import ConfigurationChange, EntryKind, Member

_CONFIGURATION: Final = EntryKind.CONFIGURATION


class LeaderState:
    """One term as leader: proposals, commitment, barriers, configuration changes and leadership transfer.

    Invariants: all entries from `term_start_index` on belong to this term, and nothing is committed by counting
    replicas until that entry is (thesis 3.6.2). At most one configuration is uncommitted.
    """

    __slots__ = (
        "_changing",
        "_heartbeat_ns",
        "_quorum_check_ns",
        "_replica",
        "_retiring",
        "_round_wanted",
        "barriers",
        "confirm_round",
        "next_deadline_ns",
        "replication",
        "term_start_index",
        "transfer",
    )

    def __init__(self, replica: Replica, now_ns: int) -> None:
        self._replica = replica
        self.barriers = Barriers()
        self.transfer: Transfer | None = None
        self.confirm_round = 0
        """The round that a majority must acknowledge to confirm leadership after a stall; otherwise 0."""
        self._round_wanted = False
        self._changing = True
        """The commit of the newest configuration, even an inherited one, has not been handled yet."""
        self._retiring = False
        self._heartbeat_ns = now_ns + replica.settings.heartbeat_ns
        self._quorum_check_ns = now_ns + replica.settings.quorum_check_every_ns
        self.replication = Replication(replica, now_ns)
        self.next_deadline_ns = min(self._heartbeat_ns, self._quorum_check_ns)
        """When `tick` is next due, apart from `replication.batch_due_ns`."""
        self.term_start_index = replica.log.last_index + 1
        self.append(EntryKind.EMPTY, b"", now_ns, None)

    # --- status

    @property
    def own_term_committed(self) -> bool:
        """Whether the commit index covers everything that earlier leaders committed."""
        return self._replica.commit_index >= self.term_start_index

    @property
    def confirmed(self) -> bool:
        """False from a long event-loop stall until a majority has acknowledged a later round."""
        return self.confirm_round == 0

    def budget(self, reserved: bool) -> int:
        """Return the bytes left for uncommitted entries, including their overhead."""
        replica = self._replica
        settings = replica.settings
        limit = settings.uncommitted_bytes_max
        if not reserved:
            limit -= settings.uncommitted_bytes_reserved
        if replica.commit_index < replica.log.last_index:
            limit -= replica.uncommitted_bytes()
        return limit

    # --- entries

    def append(self, kind: EntryKind, data: bytes, now_ns: int, decoded: Any) -> int:
        """Append an entry and return its index. The caller has checked the budget."""
        index = self._replica.append_own(kind, data, now_ns, decoded).index
        if kind is _CONFIGURATION:
            self._changing = True
            self.replication.adopt_configuration(now_ns)
        return index

    def change(self, change: ConfigurationChange, now_ns: int) -> int:
        """Append a configuration change and return its index. Raises `ChangeRefused`."""
        if self.transfer is not None:
            raise ChangeRefused("transferring")
        if not self.own_term_committed:
            # Otherwise, changes by two leaders could be committed by majorities that do not overlap.
            raise ChangeRefused("own_term_uncommitted")
        configurations = self._replica.configurations
        if configurations.newest.joint or configurations.newest_index > self._replica.commit_index:
            raise ChangeRefused("change_open", f"the configuration of entry {configurations.newest_index}")
        wrong = problem(configurations.newest, change.configuration)
        if wrong is not None:
            raise ChangeRefused("invalid", wrong)
        return self.append(EntryKind.CONFIGURATION, encode_change(change), now_ns, change)

    def advance_commit(self, now_ns: int) -> None:
        """Commit the highest index that a majority has, provided its entry is from this term (thesis 3.6.2)."""
        replica = self._replica
        while replica.commit_index < replica.log.last_index:
            index = self.replication.majority_match()
            if index <= replica.commit_index or index < self.term_start_index:
                return
            assert index <= replica.log.last_index, (index, replica.log.last_index)
            replica.commit_index = index
            self.replication.committed(index, now_ns)
            if self._changing:
                self._continue_change(now_ns)

    def _continue_change(self, now_ns: int) -> None:
        """Finish a committed joint change, even an earlier leader's. A removed leader retires (thesis 4.2.2)."""
        replica = self._replica
        configurations = replica.configurations
        if configurations.newest_index > replica.commit_index:
            return
        newest = configurations.newest
        self._changing = False
        if newest.joint:
            final = ConfigurationChange(leaving_joint(newest))
            self.append(EntryKind.CONFIGURATION, encode_change(final), now_ns, final)
        elif replica.me not in newest.voters and not self._retiring:
            self._retiring = True
            if self.transfer is None:
                self._transfer_to(self._furthest_voter(), now_ns)

    # --- responses

    def on_reply(self, member: Member, message: AppendReply, now_ns: int) -> None:
        """Handle an acknowledgement."""
        progress = self.replication.members.get(member)
        if progress is not None and self.replication.on_reply(progress, message, now_ns):
            self.advance_commit(now_ns)

    def on_refusal(self, member: Member, message: AppendRefusal, now_ns: int) -> None:
        """Handle a failed consistency check."""
        progress = self.replication.members.get(member)
        if progress is not None:
            self.replication.on_refusal(progress, message, now_ns)

    # --- rounds, barriers, confirmation

    def begin_barrier(self, barrier_id: int) -> int:
        """Begin a barrier for everything committed so far, and return its id, which may be shared."""
        # Earlier leaders' commits are known only once this term's first entry is committed.
        index = max(self._replica.commit_index, self.term_start_index)
        self._round_wanted = True
        return self.barriers.begin(barrier_id, self.replication.round + 1, index)

    def want_round(self) -> None:
        """Begin a round at the next flush, without waiting for the heartbeat timer."""
        self._round_wanted = True

    def require_confirmation(self) -> None:
        """Require a majority to confirm leadership, after a stall long enough for another election."""
        self.confirm_round = self.replication.round + 1
        self._round_wanted = True

    def completed_barriers(self) -> list[int]:
        """Remove and return the completed barriers, and record a confirmation of leadership."""
        round_ = self.replication.majority_round()
        if round_ >= self.confirm_round:
            self.confirm_round = 0
        return self.barriers.complete(round_, self._replica.applied_index)

    # --- time

    def tick(self, now_ns: int) -> bool:
        """Run the batch, heartbeat, CheckQuorum (thesis 6.2) and transfer timers. Return False to step down."""
        settings = self._replica.settings
        if now_ns >= self.replication.batch_due_ns:
            self.replication.release_batch(now_ns)
        if now_ns >= self._heartbeat_ns:
            self._heartbeat_ns = now_ns + settings.heartbeat_ns
            self._round_wanted = True
        if now_ns >= self._quorum_check_ns:
            self._quorum_check_ns = now_ns + settings.quorum_check_every_ns
            if self.replication.majority_heard_ns() < now_ns - settings.quorum_check_ns:
                return False
        if self.transfer is not None and now_ns >= self.transfer.deadline_ns:
            self.transfer = None
            if self._retiring:
                return False
        self._schedule()
        return True

    def _schedule(self) -> None:
        self.next_deadline_ns = min(self._heartbeat_ns, self._quorum_check_ns)
        if self.transfer is not None:
            self.next_deadline_ns = min(self.next_deadline_ns, self.transfer.deadline_ns)

    def shift(self, shift_ns: int, now_ns: int) -> None:
        """Postpone deadlines after a local stall, which must not count as silence from followers."""
        if self.transfer is not None:
            self.transfer.deadline_ns += shift_ns
        for progress in self.replication.members.values():
            if not progress.rolled_back:
                progress.heard_ns = max(progress.heard_ns, min(progress.heard_ns + shift_ns, now_ns))

    # --- leadership transfer

    def begin_transfer(self, target: Member, now_ns: int) -> str | None:
        """Start a transfer to `target`. Return the reason if it is refused."""
        if self.transfer is not None:
            return None if self.transfer.target == target else "transferring"
        progress = self.replication.members.get(target)
        if progress is self.replication.own:
            return "already_leader"
        if progress is None or target not in self._replica.configurations.newest.voters:
            return "not_voter"
        if progress.rolled_back:
            return "rolled_back"
        self._transfer_to(target, now_ns)
        return None

    def _transfer_to(self, target: Member, now_ns: int) -> None:
        self.transfer = Transfer(target, now_ns + self._replica.settings.transfer_timeout_ns)
        self.replication.release_batch(now_ns)
        self._schedule()

    def _furthest_voter(self) -> Member:
        def rank(progress: Progress) -> tuple[int, int]:
            return progress.match, progress.heard_ns

        voters = self._replica.configurations.newest.voters
        return max((self.replication.members[voter] for voter in voters), key=rank).member

    @property
    def has_output(self) -> bool:
        """False if there is certainly no message, barrier, confirmation or report pending."""
        if self._round_wanted or self.confirm_round or self.barriers.pending or self.transfer is not None:
            return True
        replica, replication = self._replica, self.replication
        if (replication.sole_voter or self._changing) and replication.majority_match() > replica.commit_index:
            return True
        return replication.has_output

    def flush(self, now_ns: int) -> bool:
        """Queue all messages that are due. Return False if the leader must now step down."""
        replication = self.replication
        if replication.sole_voter or self._changing:
            # Otherwise only an acknowledgement can commit anything.
            self.advance_commit(now_ns)
        if self._round_wanted:
            self._round_wanted = False
            replication.begin_round(now_ns)
        replication.send(now_ns)
        if self.transfer is None:
            return True
        progress = replication.members.get(self.transfer.target)
        if progress is None:
            self.transfer = None
            return not self._retiring
        if self.transfer.timeout_now_due(progress.match, self._replica.log.last_index, replication.round):
            self._replica.send(progress.member, TimeoutNow(self._replica.term))
            # A leader that is not a voter has no reason to wait for the result.
            return not self._retiring
        return True
