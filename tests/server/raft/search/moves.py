"""The moves of a schedule. Between them no timer fires and no message arrives.

A move names members by node id. It is legal in any state, so any move can be left out to shrink a schedule.
"""

import contextlib
import random
from collections import deque

from tests.server.raft.network import S, Snapshot
from tests.server.raft.search.observed import ObservedNetwork, Reached
from tests.support.violation import Violation
from ticketing.common.units import MS
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import FUTILE_CAMPAIGNS, Role
from ticketing.server.raft.membership import ChangeRefused, moving_to, with_learner, without_learner
from ticketing.server.raft.messages import AppendEntries, WireEntry
from ticketing.server.raft.types import BLANK, ConfigurationChange, InvalidMessageError, Member, RaftSettings

ELECTION = ("PreVoteRequest", "VoteRequest")
REPLICATION = ("AppendEntries", "Snapshot")


def kind_of(message):
    return "tail" if getattr(message, "tail", None) else type(message).__name__


class SteeredNetwork(ObservedNetwork):
    def __init__(self, seed):
        rng = random.Random(f"settings {seed}")
        # An entry counts as about 200 bytes.
        settings = RaftSettings(
            message_bytes_max=rng.choice((1, 1, 450, 100_000)),
            inflight_bytes_max=rng.choice((500, 100_000, 100_000)),
            log_keep_bytes=rng.choice((200, 900, 100_000, 100_000, 100_000)),
            learner_log_bytes_max=rng.choice((1_200, 100_000)),
            uncommitted_bytes_max=9_000,
            uncommitted_bytes_reserved=1_000,
            batch_ns=rng.choice((0, 10 * MS)),
        )
        self.steered = True
        self.nodes = {}
        self.held = {}
        """The newest undelivered message by (sender, target, kind). It may arrive at any time, and repeatedly."""
        self._outbox = deque()
        self._ticked = {}
        self._proposals = 0
        voters, learners = rng.choice(((5, 0), (5, 0), (5, 0), (5, 1), (3, 0), (3, 1), (3, 1), (3, 2)))
        super().__init__(seed, voters, settings, learners)

    def make(self, name, node, *arguments):
        if node in self.nodes:
            getattr(self, f"move_{name}")(self.nodes[node], *arguments)
            self._hold_all()

    # --- delivery and time

    def start(self, member, base):
        self.nodes[member.node_id] = super().start(member, base)

    def _decide(self, process, entry):
        """Like a real node, a process takes its node id only once that is committed."""
        super()._decide(process, entry)
        for learner in (
            self.configurations[entry.index].learners if entry.index in self.configurations else ()
        ):
            if learner not in self.processes:
                self.start(learner, BLANK)

    def _arm(self, process):
        if not self.steered:
            super()._arm(process)

    def _post(self, sender, target, message):
        if not self.steered:
            super()._post(sender, target, message)
        elif target in self.processes:
            self._outbox.append((sender.node_id, target.node_id, message))

    def _send_snapshot(self, process, target):
        if not self.steered:
            super()._send_snapshot(process, target)
            return
        snapshot = Snapshot(process.raft.snapshot_base(), process.digest)
        assert process.raft.snapshot_begun(target, snapshot.base, process.now())
        self._post(process.member, target, snapshot)

    def _hand_over(self, sender, target, message):
        source, process = self.nodes[sender], self.nodes[target]
        if type(message) is Snapshot:
            self._install(process, message)
            source.raft.snapshot_done(process.member, source.now())
            self.flush(source)
        else:
            self._step(process, source.member, message)

    def _hold_all(self):
        self.held |= {(sender, target, kind_of(message)): message for sender, target, message in self._outbox}
        self._outbox.clear()

    def _exchange(self, process, peers, kinds, limit, late=""):
        """Deliver up to `limit` requests of these kinds to each peer, and all responses but those of kind `late`."""
        me, allowed = process.member.node_id, dict.fromkeys(peers, limit)
        while self._outbox:
            sender, target, message = self._outbox.popleft()
            kind = kind_of(message)
            if sender == me and kind in kinds and allowed.get(target):
                allowed[target] -= 1
                self._hand_over(sender, target, message)
            elif target == me and kind != late:
                self._hand_over(sender, target, message)
            else:
                self.held[sender, target, kind] = message

    def _tick(self, process):
        self._hold_all()
        self._ticked[process] = self.now
        process.raft.tick(process.now())
        self.flush(process)

    def _time_out(self, process):
        """Make a leader step down, or another member campaign."""
        self.now += S
        self._tick(process)

    def _depose(self, nodes):
        for node in nodes:
            if node in self.nodes and self.nodes[node].raft.role is Role.LEADER:
                self._time_out(self.nodes[node])

    def release(self):
        """Let timers fire and messages flow."""
        self.steered = False
        self._events = sorted((max(when, self.now), *rest) for when, *rest in self._events)
        for process in self.running():
            for sender, target, kind in self.held:
                if kind == "Snapshot" and self.nodes[sender] is process:
                    process.raft.snapshot_failed(self.nodes[target].member, process.now())
            self.flush(process)

    # --- elections

    def move_elect(self, process, peers):
        self._depose(peers)
        for _ in range(2):  # A first attempt in an outdated term only teaches the current one.
            if process.raft.role is not Role.LEADER:
                self._time_out(process)
                self._exchange(process, peers, ELECTION, 2)

    def move_nominate(self, process, peers):
        """Hold a PreVote, and hold back the requests for real votes."""
        self._depose(peers)
        self._time_out(process)
        self._exchange(process, peers, ELECTION[:1], 1)

    def move_collect(self, process, peers):
        me = process.member.node_id
        self._outbox += [
            (me, peer, sent) for peer in peers if (sent := self.held.get((me, peer, "VoteRequest")))
        ]
        self._exchange(process, peers, ELECTION, 1)

    def move_share(self, process, asker, late):
        """Campaign in vain until this member shares its entries, and then answer a PreVote."""
        if other := self.nodes.get(asker):
            self._depose((process.member.node_id, asker))
            for _ in range(FUTILE_CAMPAIGNS - process.raft._election._campaigns):
                self._time_out(process)
            for _ in range(1 + (other.raft.term < process.raft.term)):
                self._time_out(other)
                self._exchange(other, [process.member.node_id], ELECTION[:1], 1, "tail" * late)

    def move_transfer(self, process, target, peers):
        if other := self.nodes.get(target):
            process.raft.transfer(other.member, process.now())
            self.move_replicate(process, [target], 5)
            self.move_arrive(other, process.member.node_id, "TimeoutNow", False)
            self._exchange(other, peers, ELECTION, 1)

    def move_orphan(self, process):
        """Say, falsely, that the leader has exited."""
        raft = process.raft
        follows = raft.leader not in (None, raft.me) and raft.configuration.is_voter(raft.me)
        raft.leader_gone(process.now())
        self.now += self.settings.orphan_campaign_max_ns + MS
        self._tick(process)
        assert not follows or raft.role is not Role.FOLLOWER, "no early election follows the leader's exit"
        self.reached[Reached.EARLY_ELECTION] += follows

    # --- a leader's work

    def move_replicate(self, process, peers, limit):
        """Begin a round. The leader has stalled since its last one, so it can outlive its successors."""
        raft = process.raft
        self.now += self.settings.heartbeat_ns + MS
        stall_ns = self.now - self._ticked.get(process, 0)
        raft.after_stall(stall_ns, process.now())
        if stall_ns > self.settings.quorum_check_ns and raft.confirmed:
            raise Violation("no response before confirmation", f"{raft.me} is confirmed after a long stall")
        self._tick(process)
        self.reached[Reached.STALL] += stall_ns > self.settings.quorum_check_ns and raft.role is Role.LEADER
        self._exchange(process, peers, REPLICATION, limit)

    def move_propose(self, process, count, peers):
        for _ in range(count):
            self._proposals += 1
            self.propose(process, b"%d" % self._proposals)
            self._exchange(process, peers, REPLICATION, 2)

    def move_read(self, process):
        self.begin_barrier(process)

    def move_join(self, process):
        used = max(member.node_id for each in self.configurations.values() for member in each.members())
        self._change(process, with_learner, Member(used + 1, self.rng.getrandbits(63)))

    def move_dismiss(self, process):
        for learner in process.raft.configuration.learners[:1]:
            self._change(process, without_learner, learner)

    def move_reconfigure(self, process, voters):
        members = process.raft.configuration.members()
        self._change(process, moving_to, tuple(each for each in members if each.node_id in voters))

    def _change(self, process, build, argument):
        raft = process.raft
        if not raft.configuration.joint:
            with contextlib.suppress(ChangeRefused):
                raft.propose_configuration(
                    ConfigurationChange(build(raft.configuration, argument)), process.now()
                )
            self.flush(process)

    # --- faults

    def move_arrive(self, process, sender, kind, campaigning):
        if message := self.held.get((sender, process.member.node_id, kind)):
            if campaigning:
                self._time_out(process)
            self._hand_over(sender, process.member.node_id, message)

    def move_restart(self, process):
        saved = process.raft.save()
        process.raft = process.witness._raft = Raft.resume(
            process.member, saved, self.settings, self.rng, process.now()
        )
        self.reached[Reached.RESUME] += 1
        self.flush(process)

    def move_relink(self, process, peer):
        if other := self.nodes.get(peer):
            for event in process.raft.snapshot_failed, process.raft.link_down, process.raft.link_up:
                event(other.member, process.now())
            self.flush(process)

    def move_forge(self, process):
        """Send an entry from a later term than its sender's. No other move makes up a message."""
        raft = process.raft
        entries = [WireEntry(raft.term + 2, 1, b"", 0)]
        forged = AppendEntries(raft.term + 1, 1, raft.last_index, raft.last_term, 0, entries)
        try:
            raft.step(Member(99, 99), forged, process.now())
        except InvalidMessageError:
            self.reached[Reached.IMPOSSIBLE] += 1
        self.flush(process)

    def move_storm(self, process, for_ms, delay_ms):
        """Run freely under load, while the network loses, duplicates and reorders messages."""
        self.drop = self.double = self.snapshots_fail = 0.2
        self.delay_ns = (1, delay_ms * MS)
        self.release()
        for _ in range(4):
            self.move_propose(self.leader() or process, 1, ())
            self.run(for_ms * MS // 4)
        self.steered = True
