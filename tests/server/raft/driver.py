"""Drives a single Raft member: the test supplies its input and inspects its output."""

import random
from collections.abc import Sequence

from tests.server.raft.invariants import Witness
from ticketing.common.units import MS
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import Role
from ticketing.server.raft.entry import Entry
from ticketing.server.raft.messages import (
    AppendEntries,
    AppendRefusal,
    AppendReply,
    Message,
    PreVoteAnswer,
    PreVoteRequest,
    VoteAnswer,
    VoteRequest,
    WireEntry,
    decode,
    encode,
    encode_change,
)
from ticketing.server.raft.output import Output
from ticketing.server.raft.types import (
    Base,
    Configuration,
    ConfigurationChange,
    EntryKind,
    Member,
    RaftSettings,
    first_base,
)

A, B, C, D, E = (Member(number, 1000 + number) for number in range(1, 6))
THREE = Configuration((A, B, C))
FIVE = Configuration((A, B, C, D, E))
OUTPUT_PARTS = [name for name in dir(Output) if not name.startswith("_")]


def commands(*terms: int, age_us: int = 0) -> list[WireEntry]:
    """Return one entry per term, with the term in its data."""
    return [WireEntry(term, EntryKind.COMMANDS, b"term %d" % term, age_us) for term in terms]


def change(term: int, configuration: Configuration) -> WireEntry:
    data = encode_change(ConfigurationChange(configuration))
    return WireEntry(term, EntryKind.CONFIGURATION, data, 0)


def refusal_of(raft: Raft, size: int, *, reserved: bool = False) -> str | None:
    """Return why `propose` should refuse `size` bytes, or None."""
    if raft.role is not Role.LEADER:
        return "not_leader"
    if raft.transferring is not None:
        return "transferring"
    budget, reserve = raft.budgets()
    return "full" if size > budget + reserve * reserved else None


def output_of(raft: Raft, now_ns: int) -> Output:
    """Take the output, and check that it is empty if `has_output` said so."""
    expected = raft.has_output
    output = raft.take_output(now_ns)
    assert expected or not any(getattr(output, part) for part in OUTPUT_PARTS), (
        "has_output was False, but there is output"
    )
    return output


class Driver:
    """The member `me`. Each call ends an iteration, sets `output` and extends `committed`."""

    def __init__(
        self,
        me: Member = A,
        base: Base | Configuration = THREE,
        settings: RaftSettings | None = None,
        seed: int = 0,
        term: int | None = None,
    ) -> None:
        self.now = 10_000 * MS
        base = first_base(base) if isinstance(base, Configuration) else base
        self.raft = Raft(me, base, settings or RaftSettings(), random.Random(seed), self.now, term=term)
        self.witness = Witness(self.raft)
        self.output = Output()
        self.committed: list[Entry] = []
        self.round = 0

    def has_role(self, role: Role) -> bool:
        return self.raft.role is role

    # --- iterations

    def flush(self) -> list[tuple[Member, Message]]:
        """End the iteration and return its messages, after a round trip through the codec."""
        self.witness.observe()
        self.output = output_of(self.raft, self.now)
        self.witness.observe()
        self.committed += self.output.committed
        return [(member, decode(encode(message))) for member, message in self.output.messages]

    def receive(self, sender: Member, *messages: Message) -> list[tuple[Member, Message]]:
        for message in messages:
            self.raft.step(sender, message, self.now)
        return self.flush()

    def exchange(self, sender: Member, message: Message) -> Message:
        """Deliver one message and return the single response to its sender."""
        (answer,) = self.receive(sender, message)
        assert answer[0] == sender
        return answer[1]

    def wait(self, for_ns: int) -> list[tuple[Member, Message]]:
        """Advance time, ticking at each of the member's deadlines."""
        end = self.now + for_ns
        messages = []
        while self.raft.next_deadline_ns <= end:
            self.now = max(self.now, self.raft.next_deadline_ns)
            self.raft.tick(self.now)
            messages += self.flush()
        self.now = end
        return messages

    def time_out(self) -> list[tuple[Member, Message]]:
        """Advance to the election timeout."""
        self.now = self.raft.next_deadline_ns
        self.raft.tick(self.now)
        return self.flush()

    # --- the member as a follower

    def append(
        self,
        leader: Member,
        term: int,
        previous: tuple[int, int],
        entries: Sequence[WireEntry] = (),
        commit: int = 0,
    ) -> AppendReply | AppendRefusal:
        """The leader of `term` sends entries that follow (index, term)."""
        self.round += 1
        answer = self.exchange(leader, AppendEntries(term, self.round, *previous, commit, list(entries)))
        assert isinstance(answer, AppendReply | AppendRefusal)
        return answer

    def pre_vote(self, candidate: Member, term: int, last: tuple[int, int]) -> bool:
        """Return whether a pre-candidate with this real term and last entry gets the PreVote."""
        answer = self.exchange(candidate, PreVoteRequest(term, *last))
        assert isinstance(answer, PreVoteAnswer)
        return answer.granted

    def vote(self, candidate: Member, term: int, last: tuple[int, int], *, transfer: bool = False) -> bool:
        """Whether a candidate of `term`, whose log ends with (index, term), gets the vote."""
        answer = self.exchange(candidate, VoteRequest(term, *last, transfer))
        assert isinstance(answer, VoteAnswer)
        return answer.granted

    def log(self) -> list[tuple[int, int]]:
        """(index, term) of everything after the base."""
        log = self.raft._replica.log
        return [(entry.index, entry.term) for entry in log.entries(log.base_index + 1, log.last_index)]

    # --- the member as a candidate and leader

    def others(self) -> list[Member]:
        configuration = self.raft.configuration
        return [m for m in configuration.members() if m != self.raft.me and configuration.is_voter(m)]

    def campaign(self) -> list[tuple[Member, Message]]:
        """Win the PreVote and return the vote requests."""
        self.time_out()
        assert self.has_role(Role.PRE_CANDIDATE), self.raft.role
        term = self.raft.term
        messages: list[tuple[Member, Message]] = []
        for member in self.others():
            if self.has_role(Role.PRE_CANDIDATE):
                messages = self.receive(member, PreVoteAnswer(term, term + 1, granted=True))
        assert self.has_role(Role.CANDIDATE), self.raft.role
        return messages

    def become_leader(self) -> list[tuple[Member, Message]]:
        """Win the election and return the first appends."""
        self.campaign()
        messages: list[tuple[Member, Message]] = []
        for member in self.others():
            if self.has_role(Role.CANDIDATE):
                messages = self.receive(member, VoteAnswer(self.raft.term, granted=True))
        assert self.has_role(Role.LEADER), self.raft.role
        return messages

    def acknowledge(self, *members: Member, match: int | None = None) -> list[tuple[Member, Message]]:
        """Let members acknowledge the newest round up to `match`, by default the whole log."""
        match = self.raft.last_index if match is None else match
        lead = self.raft._election.leader_state
        assert lead is not None
        for member in members:
            self.raft.step(
                member, AppendReply(self.raft.term, lead.replication.round, match, match), self.now
            )
        return self.flush()

    def propose(self, *datas: bytes) -> list[tuple[Member, Message]]:
        """Propose several entries in one iteration."""
        for data in datas:
            assert self.raft.propose(data, self.now), refusal_of(self.raft, len(data))
        return self.flush()


def leader(
    configuration: Configuration = THREE, settings: RaftSettings | None = None, me: Member = A
) -> Driver:
    """Return a leader whose first entry all members have acknowledged."""
    driver = Driver(me, configuration, settings)
    driver.become_leader()
    driver.acknowledge(*(m for m in configuration.members() if m != me))
    assert driver.raft.own_term_committed
    return driver


def only[M](kind: type[M], messages: Sequence[tuple[Member, Message]]) -> list[tuple[Member, M]]:
    """The messages of one kind."""
    return [(member, message) for member, message in messages if isinstance(message, kind)]
