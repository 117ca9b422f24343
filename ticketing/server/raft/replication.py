"""The leader's replication: batched and pipelined appends, flow control, and log retention for snapshots.

Messages may be lost, duplicated or reordered. The next heartbeat repairs that, because it names the previous entry
like any other append. Messages for a member without a link are still produced, and the node drops them.

The voters that completed the last commit get new entries at once. The other members get a batch every `batch_ns`,
and take over as soon as one of them completes a commit. Invariants: the members that are not batched form a quorum,
no uncommitted entry is delayed for more than `fallback_ns`, and no round is delayed at all.
"""

from collections import deque
from typing import Final

from ticketing.common.units import MS
from ticketing.server.raft.messages import AppendEntries, AppendRefusal, AppendReply
from ticketing.server.raft.progress import Flow, Progress, ProgressView
from ticketing.server.raft.quorum import EVERYTHING, reached, reached_by_both
from ticketing.server.raft.replica import Replica
from ticketing.server.raft.types import Base, Member

MARK_EVERY_NS: Final = 25 * MS
MARKS_MAX = 64
"""Keeps round start times for at least 1.6 s. A member that acknowledges only older rounds counts as silent."""

_PROBE: Final = Flow.PROBE
_REPLICATE: Final = Flow.REPLICATE
_SNAPSHOT: Final = Flow.SNAPSHOT


class Replication:
    """The progress of every member of the newest configuration.

    Each heartbeat or barrier begins a *round*. Every append carries the newest round, so a response to round r
    proves that its sender followed this leader after r began.
    """

    __slots__ = (
        "_batch_bytes_max",
        "_built",
        "_built_first",
        "_built_last",
        "_marks",
        "_next_batch_ns",
        "_outgoing",
        "_peers",
        "_replica",
        "_sent_whole_bytes",
        "_voters",
        "batch_due_ns",
        "given_up",
        "members",
        "own",
        "rolled_back",
        "round",
        "snapshots_wanted",
        "sole_voter",
    )

    def __init__(self, replica: Replica, now_ns: int) -> None:
        self._replica = replica
        settings = replica.settings
        self._sent_whole_bytes = min(settings.message_bytes_max, settings.inflight_bytes_max)
        # A delayed entry must not be compacted, or its member would need a snapshot.
        self._batch_bytes_max = min(self._sent_whole_bytes, settings.log_keep_bytes)
        self._next_batch_ns = now_ns
        self.batch_due_ns = EVERYTHING
        """When to call `release_batch`, or EVERYTHING if no entry is delayed."""
        self.round = 1
        self._marks: deque[tuple[int, int]] = deque(((1, now_ns),), MARKS_MAX)
        """(round, start time), oldest first, with at most one item per `MARK_EVERY_NS`."""
        self.members: dict[Member, Progress] = {}
        self.own = Progress(replica.me, EVERYTHING, now_ns)
        # The leader always counts as responsive, and its match is its last index.
        self.own.heard_ns = self.own.acked_round = EVERYTHING
        self._peers: list[Progress] = []
        self._voters: list[Progress] = []
        self._outgoing: list[Progress] = []
        self.sole_voter = False
        self.snapshots_wanted: list[Member] = []
        self.given_up: list[Member] = []
        self.rolled_back: list[Member] = []
        self._built: AppendEntries | None = None
        self._built_first = self._built_last = 0
        self.adopt_configuration(now_ns)

    def begin_round(self, now_ns: int) -> None:
        """Begin the next round."""
        self.round += 1
        if now_ns - self._marks[-1][1] >= MARK_EVERY_NS:
            self._marks.append((self.round, now_ns))

    def _began_ns(self, round_: int) -> int:
        """Return when a round began, up to `MARK_EVERY_NS` early, or 0 if it is too old."""
        for marked, began_ns in reversed(self._marks):
            if marked <= round_:
                return began_ns
        return 0

    # --- members and majorities

    def adopt_configuration(self, now_ns: int) -> None:
        """Track the newest configuration's members. New ones are probed from the end of the log."""
        configuration = self._replica.configurations.newest
        me = self._replica.me
        known = self.members
        self.members = {}
        for member in configuration.members():
            if member == me:
                self.members[member] = self.own
            else:
                self.members[member] = known.get(member) or Progress(
                    member, self._replica.log.last_index + 1, now_ns
                )
        self._peers = [progress for progress in self.members.values() if progress is not self.own]
        self._voters = [self.members[member] for member in configuration.voters]
        self._outgoing = [self.members[member] for member in configuration.outgoing]
        self.sole_voter = configuration.voters == (me,)
        for progress in self._peers:
            progress.batched = not configuration.is_voter(progress.member)
        self.release_batch(now_ns)

    def majority_match(self) -> int:
        """Return the highest index that a quorum has. A rolled-back member counts as having none."""
        self.own.match = self._replica.log.last_index
        if not self._outgoing:
            return reached([p.match for p in self._voters])
        return reached_by_both([p.match for p in self._voters], [p.match for p in self._outgoing])

    def majority_round(self) -> int:
        """Return the newest round that a quorum has acknowledged."""
        return reached_by_both([p.acked_round for p in self._voters], [p.acked_round for p in self._outgoing])

    def majority_heard_ns(self) -> int:
        """Return the latest time since which a quorum has responded."""
        return reached_by_both([p.heard_ns for p in self._voters], [p.heard_ns for p in self._outgoing])

    def view(self, member: Member) -> ProgressView | None:
        """Return a copy of a member's progress."""
        progress = self.members.get(member)
        if progress is None:
            return None
        log = self._replica.log
        if progress is self.own:
            last = log.last_index
            return ProgressView(last, last + 1, _REPLICATE, EVERYTHING, EVERYTHING, 0, False)
        inflight = 0
        if progress.flow is _REPLICATE:
            inflight = log.bytes_between(progress.match, progress.next - 1)
        return ProgressView(
            progress.match,
            progress.next,
            progress.flow,
            progress.heard_ns,
            progress.answered_ns,
            inflight,
            progress.rolled_back,
        )

    def report(self, wanted: list[Member], given_up: list[Member], rolled_back: list[Member]) -> None:
        """Move pending notifications into the lists of an `Output`."""
        if self.snapshots_wanted:
            wanted += self.snapshots_wanted
            self.snapshots_wanted.clear()
        if self.given_up:
            given_up += self.given_up
            self.given_up.clear()
        if self.rolled_back:
            rolled_back += self.rolled_back
            self.rolled_back.clear()

    # --- responses

    def on_reply(self, progress: Progress, message: AppendReply, now_ns: int) -> bool:
        """Handle an acknowledgement and return whether the member's match advanced."""
        if not self._heard(progress, message.round, message.last_index, now_ns):
            return False
        match = message.match
        assert match <= self._replica.log.last_index, (progress.member, match, self._replica.log.last_index)
        advanced = progress.acknowledge(match, self.round)
        if progress.flow is _PROBE:
            # A response to an older probe says nothing about the current one.
            if match >= progress.next - 1:
                progress.flow = _REPLICATE
                progress.waiting = False
                if progress.commit_untold:
                    progress.sent_round = 0  # Send the commit index now, and not with the next heartbeat.
        elif progress.flow is _SNAPSHOT:
            self._leave_snapshot(progress, match)
        return advanced

    def on_refusal(self, progress: Progress, message: AppendRefusal, now_ns: int) -> None:
        """Move `next` back after a failed consistency check."""
        if not self._heard(progress, message.round, message.last_index, now_ns):
            return
        previous = message.prev_index
        if previous <= progress.match or progress.flow is _SNAPSHOT:
            return  # superseded by a later response
        if progress.flow is _PROBE and previous != progress.next - 1:
            return
        agreeing = message.hint_index
        log = self._replica.log
        if agreeing > log.base_index:
            agreeing = log.last_of_term(agreeing, message.hint_term)
        progress.probe(min(previous, agreeing + 1))

    def _heard(self, progress: Progress, round_: int, last_index: int, now_ns: int) -> bool:
        """Record a response. Return False if the member has rolled back and no longer counts.

        If a round began after an acknowledgement arrived, the response to it is newer than that acknowledgement,
        however the network reorders. Within a term only this leader truncates the member's log, and never below an
        acknowledged index. A shorter log therefore proves a rollback.
        """
        if progress.rolled_back:
            return False
        if last_index < progress.match and round_ > progress.acknowledged_round:
            if last_index < progress.acknowledged:
                progress.rolled_back = True
                progress.match = progress.acked_round = progress.heard_ns = progress.answered_ns = 0
                progress.pin = -1
                self.rolled_back.append(progress.member)
                return False
            # The match came from another link, so this proves no rollback. Still, stop counting the missing
            # entries.
            progress.match = 0
            progress.probe(min(progress.next, last_index + 1))
        if now_ns > progress.heard_ns:
            progress.heard_ns = now_ns
        if round_ > progress.acked_round:
            progress.acked_round = round_
            # A delayed response can outlive its sender, so it proves liveness only at the start of its round.
            began_ns = self._began_ns(round_)
            progress.answered_ns = max(progress.answered_ns, began_ns)
        return True

    # --- snapshots and links

    def renew_link(self, member: Member) -> None:
        """Handle a new or closed link to a member."""
        progress = self.members.get(member)
        if progress is not None and progress is not self.own:
            progress.renew_link()

    def _leave_snapshot(self, progress: Progress, match: int) -> None:
        """Resume replication if the member has reached the log, with or without the snapshot."""
        if match >= self._replica.log.base_index and match >= progress.snapshot_index:
            progress.flow = _REPLICATE
            progress.next = match + 1
            progress.snapshot_index = 0

    def snapshot_begun(self, member: Member, base: Base) -> bool:
        """Retain the log after a snapshot in flight. Return False if it is already compacted."""
        progress = self.members.get(member)
        if progress is None or progress is self.own or base.index < self._replica.log.base_index:
            return False
        progress.want_snapshot()
        progress.snapshot_index = base.index
        progress.pin = base.index
        return True

    def snapshot_done(self, member: Member) -> None:
        """Probe a member whose snapshot stream has completed."""
        progress = self.members.get(member)
        if progress is not None and progress.flow is _SNAPSHOT and progress.snapshot_index:
            progress.probe(progress.snapshot_index + 1)

    def snapshot_failed(self, member: Member) -> None:
        """Release the retained log. The next round requests another snapshot if one is still needed."""
        progress = self.members.get(member)
        if progress is None or progress.flow is not _SNAPSHOT:
            return
        progress.pin = -1
        if progress.match >= self._replica.log.base_index:
            progress.probe(progress.match + 1)
        else:
            progress.want_snapshot()

    def keep_from(self, base: int, upto: int) -> int:
        """Return the highest index, up to `base`, that can be compacted without hurting members that catch up."""
        settings = self._replica.settings
        log = self._replica.log
        for progress in self._peers:
            if progress.pin < 0:
                continue
            if progress.flow is not _SNAPSHOT and progress.match > progress.pin:
                progress.pin = progress.match
            lag = log.bytes_between(max(progress.pin, log.base_index), upto)
            if progress.flow is not _SNAPSHOT and lag <= settings.log_keep_bytes:
                progress.pin = -1
            elif lag > settings.learner_log_bytes_max:
                progress.pin = -1
                self.given_up.append(progress.member)
                if progress.flow is _SNAPSHOT:
                    self.snapshot_failed(progress.member)
            elif progress.pin < base:
                base = max(progress.pin, log.base_index)
        return base

    # --- batching

    def committed(self, index: int, now_ns: int) -> None:
        """Prefer the voters that have just committed `index`. They are the fastest quorum, even a joint one."""
        for progress in self._voters + self._outgoing:
            progress.batched = progress.match < index
        if self.batch_due_ns != EVERYTHING:
            self._postpone_fallback(index, now_ns)

    def _postpone_fallback(self, committed: int, now_ns: int) -> None:
        """Count the fallback from the oldest uncommitted entry, or from now if there is none."""
        log = self._replica.log
        oldest_ns = (
            now_ns if committed == log.last_index else log.entries(committed + 1, committed + 1)[0].stamp_ns
        )
        self.batch_due_ns = max(self.batch_due_ns, oldest_ns + self._replica.settings.fallback_ns)

    def release_batch(self, now_ns: int) -> None:
        """Make the next `send` bring every member up to date."""
        self._next_batch_ns = now_ns
        self.batch_due_ns = EVERYTHING
        for progress in self._peers:
            progress.delayed_through = 0

    # --- sending

    @property
    def has_output(self) -> bool:
        """False if every member is replicating and has been sent all that is due, and there is nothing to report."""
        last_index, round_ = self._replica.log.last_index, self.round
        for progress in self._peers:
            if (
                progress.flow is not _REPLICATE
                or (
                    progress.next <= last_index
                    and not (progress.batched and progress.delayed_through == last_index)
                )
                or progress.sent_round < round_
                or progress.rolled_back
            ):
                return True
        return bool(self.snapshots_wanted or self.given_up or self.rolled_back)

    def send(self, now_ns: int) -> None:
        """Send what flow control allows, and a heartbeat to each member that has had nothing in this round."""
        log, settings = self._replica.log, self._replica.settings
        round_ = self.round
        self._built = None
        may_delay = now_ns < self._next_batch_ns
        for progress in self._peers:
            if progress.rolled_back:
                continue
            if progress.flow is not _SNAPSHOT and progress.next <= log.base_index:
                progress.want_snapshot()
                progress.sent_round = 0
            if progress.flow is _REPLICATE:
                if progress.next <= log.last_index:
                    if progress.batched and progress.sent_round == round_:
                        if progress.delayed_through == log.last_index:
                            continue
                        if (
                            may_delay
                            and log.bytes_between(progress.match, log.last_index) <= self._batch_bytes_max
                        ):
                            progress.delayed_through = log.last_index
                            self.batch_due_ns = min(self.batch_due_ns, now_ns + settings.fallback_ns)
                            if self._replica.commit_index + 1 == log.last_index:
                                self._postpone_fallback(log.last_index - 1, now_ns)
                            continue
                    self._send_pipelined(progress, now_ns)
                    # A member with a full window gets here in every call, and must not use up the batch.
                    if not may_delay and progress.next > log.last_index:
                        self._next_batch_ns = now_ns + settings.batch_ns
                if progress.sent_round < round_:
                    self._send_append(progress, progress.next, progress.next - 1, now_ns)
            elif progress.flow is _PROBE:
                self._send_probe(progress, now_ns)
            elif progress.sent_round < round_:
                if progress.snapshot_index == 0:
                    self._want_snapshot(progress, now_ns)
                progress.sent_round = round_
                # The member's log may end before our base, so send an append that matches every log.
                self._replica.send(
                    progress.member,
                    AppendEntries(self._replica.term, round_, 0, 0, self._replica.commit_index, []),
                )

    def _send_pipelined(self, progress: Progress, now_ns: int) -> None:
        settings = self._replica.settings
        log = self._replica.log
        if progress.match < log.base_index:
            return  # the entries in flight were compacted, which counts as a full window
        if log.bytes_between(progress.match, log.last_index) <= self._sent_whole_bytes:
            # Fast path: everything unacknowledged fits both the window and one message.
            self._send_append(progress, progress.next, log.last_index, now_ns)
            progress.next = log.last_index + 1
            return
        while progress.next <= log.last_index:
            first = progress.next
            inflight = log.bytes_between(progress.match, first - 1)
            window = settings.inflight_bytes_max - inflight
            last = log.last_fitting(first, min(settings.message_bytes_max, window))
            if last < first:
                # An entry larger than a message is sent alone. One larger than the window waits until nothing is in
                # flight.
                if inflight and log.last_fitting(first, window) < first:
                    return
                last = first
            self._send_append(progress, first, last, now_ns)
            progress.next = last + 1

    def _send_probe(self, progress: Progress, now_ns: int) -> None:
        settings = self._replica.settings
        log = self._replica.log
        first = progress.next
        if not progress.waiting:
            limit = min(settings.message_bytes_max, settings.inflight_bytes_max)
            last = max(log.last_fitting(first, limit), first)
            self._send_append(progress, first, min(last, log.last_index), now_ns)
            progress.waiting = True
            progress.commit_untold = False
        elif progress.sent_round < self.round:
            # The member may be down, so repeat the probe without its entries.
            self._send_append(progress, first, first - 1, now_ns)
            progress.commit_untold = first <= self._replica.commit_index

    def _send_append(self, progress: Progress, first: int, last: int, now_ns: int) -> None:
        """Send entries first..last. Members that need the same range share one message object."""
        progress.sent_round = self.round
        message = self._built
        if message is None or first != self._built_first or last != self._built_last:
            replica = self._replica
            log = replica.log
            entries = replica.wire_entries(first, last, now_ns)
            message = AppendEntries(
                replica.term, self.round, first - 1, log.term_at(first - 1), replica.commit_index, entries
            )
            self._built = message
            self._built_first = first
            self._built_last = last
        self._replica.outbox.append((progress.member, message))

    def _want_snapshot(self, progress: Progress, now_ns: int) -> None:
        """Request a snapshot, but only for a responsive member."""
        if progress.acked_round and now_ns - progress.heard_ns <= self._replica.settings.quorum_check_ns:
            self.snapshots_wanted.append(progress.member)
