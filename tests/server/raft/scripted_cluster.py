"""A cluster in which time, delivery and loss happen only on a script's command, and are recorded.

All members share one clock. Messages stay on the wire until they are delivered or dropped. Random draws are fixed,
so election timeouts are 400 ms for n1, 450 ms for n2, 500 ms for n3, and so on.
"""

import random
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from tests.server.raft.driver import output_of
from tests.server.raft.formatting import show_configuration, show_entry, show_message
from tests.server.raft.invariants import Witness
from ticketing.common.units import MS
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import Role
from ticketing.server.raft.entry import Entry
from ticketing.server.raft.messages import AppendEntries, Message, WireEntry, decode, encode
from ticketing.server.raft.output import Output
from ticketing.server.raft.types import (
    BLANK,
    Base,
    Configuration,
    EntryKind,
    Member,
    RaftSettings,
    first_base,
)

ROUNDS_MAX = 200
"""More delivery rounds than this in one `stabilise` mean a message loop."""

EARLIER = Member(99, 1)
"""The imaginary earlier leader that wrote prepared logs."""


class FixedRandom(random.Random):
    """Always draws the same fraction of a range."""

    def __init__(self, share: float) -> None:
        super().__init__(0)
        self._share = share

    def random(self) -> float:
        return self._share


class Snapshot(NamedTuple):
    """A snapshot on the wire: its base and what the state machine had applied."""

    base: Base
    applied: tuple[str, ...]


class SnapshotAnswer(NamedTuple):
    """The receiver has installed a snapshot, or did not need it."""

    upto: int


class Envelope(NamedTuple):
    """A message or snapshot on the wire."""

    sender: Member
    target: Member
    content: Message | Snapshot | SnapshotAnswer

    @property
    def kind(self) -> str:
        return type(self.content).__name__


class Process:
    """One process of the cluster."""

    def __init__(self, name: str, member: Member, raft: Raft) -> None:
        self.name = name
        self.member = member
        self.raft = raft
        self.witness = Witness(raft)
        self.alive = True
        self.applied: list[str] = []
        self.standing = ""


class ScriptedCluster:
    """The members, the wire, the clock and the transcript."""

    def __init__(self) -> None:
        self.now = 1000 * MS
        self.settings = RaftSettings(batch_ns=0, apply_batch_bytes=0)
        self.processes: dict[str, Process] = {}
        self.wire: list[Envelope] = []
        self.cuts: set[tuple[Member, Member]] = set()
        self.transcript: list[str] = []
        self._names: dict[Member, str] = {EARLIER: "earlier"}
        self._leaders: dict[int, Member] = {}
        self._decided: dict[int, tuple[int, bytes]] = {}

    # --- members

    def process(self, name: str) -> Process:
        try:
            return self.processes[name]
        except KeyError:
            raise ValueError(f"there is no member {name}") from None

    def member(self, name: str) -> Member:
        return self.process(name).member

    def name(self, member: Member) -> str:
        return self._names.get(member, str(member))

    def names(self, members: Iterable[Member]) -> str:
        return " ".join(self.name(member) for member in members)

    def form(self, voters: int, learners: int = 0) -> None:
        """Create a new domain with members n1, n2 and so on, learners last."""
        members = [Member(number, 1) for number in range(1, voters + learners + 1)]
        configuration = Configuration(tuple(members[:voters]), learners=tuple(members[voters:]))
        for member in members:
            self._start(f"n{member.node_id}", member, first_base(configuration))

    def start_blank(self, name: str) -> None:
        """Start a process without a log. Reusing a name creates another incarnation of that node id."""
        number = int(name.strip("n'"))
        incarnation = 1 + name.count("'")
        self._start(name, Member(number, incarnation), BLANK)

    def _start(self, name: str, member: Member, base: Base) -> None:
        share = (member.node_id - 1) / 8
        process = Process(name, member, Raft(member, base, self.settings, FixedRandom(share), self.now))
        self.processes[name] = process
        self._names[member] = name
        self._record_status(process)

    def prepare(self, process: Process, terms: Sequence[int]) -> None:
        """Give a member entries of these terms, as if from earlier leaders."""
        self._names[EARLIER] = "earlier"
        for term in terms:
            raft = process.raft
            entry = WireEntry(term, EntryKind.COMMANDS, b"t%d" % term, 0)
            append = AppendEntries(term, 1, raft.last_index, raft.last_term, 1, [entry])
            raft.step(EARLIER, append, self.now)
            raft.take_output(self.now)
            process.witness.observe()
        self._record_status(process)

    # --- iterations

    def flush(self, process: Process) -> Output:
        """End a member's iteration: record its output and send its messages."""
        process.witness.observe()
        output = output_of(process.raft, self.now)
        process.witness.observe()
        self._check_leader(process)
        self._record_status(process)
        for entry in output.committed:
            self._apply(process, entry)
        for word, ids in (("passed", output.barriers), ("lost", output.barriers_lost)):
            for identity in ids:
                self.say(f"{process.name} barrier {identity} {word}")
        for member in output.snapshots_wanted:
            self.say(f"{process.name} wants a snapshot sent to {self.name(member)}")
        for member in output.given_up:
            self.say(f"{process.name} gives {self.name(member)} up")
        for member in output.rolled_back:
            self.say(f"{process.name} reports {self.name(member)} as rolled back")
        for member, message in output.messages:
            self.post(process.member, member, decode(encode(message)))
        return output

    def _apply(self, process: Process, entry: Entry) -> None:
        fact = (entry.term, entry.data)
        known = self._decided.setdefault(entry.index, fact)
        assert known == fact, f"{process.name} applies {entry}, another applied {known}"
        shown = show_entry(self.names, entry.index, entry)
        process.applied.append(shown)
        self.say(f"{process.name} applies {shown}")

    def _check_leader(self, process: Process) -> None:
        raft = process.raft
        if raft.role is Role.LEADER:
            known = self._leaders.setdefault(raft.term, process.member)
            assert known == process.member, f"{self.name(known)} and {process.name} lead term {raft.term}"

    def post(self, sender: Member, target: Member, content: Message | Snapshot | SnapshotAnswer) -> None:
        """Put a message on the wire, unless its target is unreachable."""
        envelope = Envelope(sender, target, content)
        line = f"{self.name(sender)} -> {self.name(target)} {self.show(content)}"
        if self.reachable(envelope):
            self.wire.append(envelope)
            self.say(line)
        else:
            self.say(f"{line} (lost)")

    def reachable(self, envelope: Envelope) -> bool:
        process = self.processes.get(self.name(envelope.target))
        cut = (envelope.sender, envelope.target) in self.cuts
        return process is not None and process.alive and not cut

    def receive(self, process: Process, envelopes: Sequence[Envelope]) -> None:
        """Deliver envelopes in one iteration."""
        for envelope in envelopes:
            self.say(f"{process.name} <- {self.name(envelope.sender)} {self.show(envelope.content)}")
            content = envelope.content
            if isinstance(content, Snapshot):
                self._hear_snapshot(process, envelope.sender, content)
            elif isinstance(content, SnapshotAnswer):
                process.raft.snapshot_done(envelope.sender, self.now)
            else:
                process.raft.step(envelope.sender, content, self.now)
        self.flush(process)

    def _hear_snapshot(self, process: Process, sender: Member, snapshot: Snapshot) -> None:
        if process.raft.restore(snapshot.base, self.now):
            process.applied = list(snapshot.applied)
            self.say(f"{process.name} restored at {snapshot.base.index}/{snapshot.base.term}")
        else:
            self.say(f"{process.name} has no need of it")
        self.post(process.member, sender, SnapshotAnswer(snapshot.base.index))

    def deliver(
        self,
        names: Sequence[str],
        wanted: Callable[[Envelope], bool],
        *,
        among: bool = False,
        count: int | None = None,
    ) -> bool:
        """Deliver pending messages to these members, one iteration each. Return whether there were any.

        `among` restricts the senders to the same members, and `count` limits the total.
        """
        members = {self.member(name) for name in names}
        some = False
        taken = [
            envelope
            for envelope in self.wire
            if envelope.target in members and wanted(envelope) and (not among or envelope.sender in members)
        ][:count]
        for envelope in taken:
            self.wire.remove(envelope)
        for name in names:
            process = self.process(name)
            envelopes = [envelope for envelope in taken if envelope.target == process.member]
            if envelopes:
                some = True
                self.receive(process, envelopes)
        return some

    def stabilise(self, names: Sequence[str], *, among: bool) -> None:
        """Deliver until nothing is in flight."""
        for _ in range(ROUNDS_MAX):
            if not self.deliver(names, lambda _: True, among=among):
                return
        raise AssertionError(f"still talking after {ROUNDS_MAX} rounds")

    def discard(self, wanted: Callable[[Envelope], bool]) -> None:
        """Drop matching envelopes."""
        for envelope in [envelope for envelope in self.wire if wanted(envelope)]:
            self.wire.remove(envelope)
            self.say(f"lost: {self.name(envelope.sender)} -> {self.name(envelope.target)} {envelope.kind}")

    # --- time

    def wait(self, names: Sequence[str], for_ns: int) -> None:
        """Advance time and tick these members at their deadlines."""
        end = self.now + for_ns
        processes = [self.process(name) for name in names]
        while processes:
            process = min(processes, key=lambda process: process.raft.next_deadline_ns)
            if process.raft.next_deadline_ns > end:
                break
            self.now = max(self.now, process.raft.next_deadline_ns)
            process.raft.tick(self.now)
            self.flush(process)
        self.now = end

    def run(self, names: Sequence[str], for_ns: int) -> None:
        """Like `wait`, but also deliver messages between these members instantly."""
        end = self.now + for_ns
        while self.now < end:
            due = min(self.process(name).raft.next_deadline_ns for name in names)
            self.wait(names, min(max(due, self.now + 1), end) - self.now)
            self.stabilise(names, among=True)

    def time_out(self, process: Process) -> None:
        """Advance to this member's deadline and tick only that member."""
        self.now = max(self.now, process.raft.next_deadline_ns)
        process.raft.tick(self.now)
        self.flush(process)

    # --- the transcript

    def say(self, line: str) -> None:
        self.transcript.append(line)

    def show(self, content: Message | Snapshot | SnapshotAnswer) -> str:
        if isinstance(content, Snapshot):
            base = content.base
            shown = show_configuration(self.names, base.configuration)
            return f"Snapshot {base.index}/{base.term} {shown}"
        if isinstance(content, SnapshotAnswer):
            return f"SnapshotAnswer {content.upto}"
        return show_message(self.names, content)

    def _record_status(self, process: Process) -> None:
        """Record a line if the role, term, vote, leader or an index has changed."""
        raft = process.raft
        role = raft.role.value.replace("_", "-")
        vote = "-" if raft.vote is None else self.name(raft.vote)
        leader = "-" if raft.leader is None else self.name(raft.leader)
        standing = (
            f"{process.name} is {role} term={raft.term} vote={vote} leader={leader}"
            f" commit={raft.commit_index} last={raft.last_index}/{raft.last_term}"
        )
        if raft.role is Role.LEADER and not raft.confirmed:
            standing += " unconfirmed"
        if standing != process.standing:
            process.standing = standing
            self.say(standing)
