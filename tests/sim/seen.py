"""What was seen so far: of one process, and of one domain by all of its processes together."""

from __future__ import annotations

from tests.raft.invariants import Witness
from tests.sim.invariants_desk import Owed
from tests.sim.invariants_turns import Idle
from tests.sim.world import MS, S, Violation
from ticketing.node.leader.state import ServingLeader
from ticketing.node.snapshots.stream import SnapshotSender
from ticketing.node.state.replicated import ReplicatedState
from ticketing.raft.core import Raft
from ticketing.raft.election import Role
from ticketing.raft.types import Configuration, Entry, Member

UNDERWAY_NS = 8 * S
"""Entries may stand behind a cut for as long as the user timeout, and then lie unread for 3 s."""

Fact = tuple[int, bytes]
"""Kind and data of an entry."""


class Watched:
    """What was seen of one process last."""

    __slots__ = (
        "applied",
        "base",
        "commit",
        "commit_led",
        "facts",
        "idle",
        "last",
        "last_index",
        "owed",
        "raft",
        "role",
        "sender",
        "serving",
        "skipped",
        "standing",
        "state",
        "term",
        "token",
        "witness",
    )

    def __init__(self) -> None:
        self.idle = Idle()
        self.owed = Owed()
        self.raft: Raft | None = None
        self.witness: Witness | None = None
        self.facts: tuple[object, ...] = ()
        """Where nothing of this has changed there is nothing new to be looked at."""
        self.last: Entry | None = None
        self.last_index = 0
        self.base = 0
        """The index that the log began after."""
        self.applied = 0
        self.term = self.commit = 0
        self.role = Role.FOLLOWER
        self.state: ReplicatedState | None = None
        self.token = 0
        self.serving: ServingLeader | None = None
        self.commit_led = 0
        """The commit index of its present lead."""
        self.standing: tuple[int, Role, int] | None = None
        self.skipped = 0
        self.sender: SnapshotSender | None = None


class Domain:
    """What is known of one domain by all its processes together."""

    def __init__(self, first_token: int, formed_ns: int) -> None:
        self.first_token = first_token
        self.formed_ns = formed_ns
        """When the first of its members knew of it."""
        self.highest_token = first_token - 1
        """Of all that were granted."""
        self.voters: dict[Member, None] = {}
        """Everybody whom a configuration that is committed has, or had, as a voter."""
        self.leaders: dict[int, Member] = {}
        self.decided: dict[int, tuple[int, Fact]] = {}
        """By index: term and content of what was committed."""
        self.highest = 1
        self.applied = 1
        """The highest index that any of its members has applied."""
        self.known: dict[tuple[int, int], Fact] = {}
        """By (index, term): the one content that such an entry has."""
        self.behind: dict[tuple[int, int], int] = {}
        """By (index, term): the term of the entry before it."""
        self.appended_ns: dict[tuple[int, int], int] = {}
        """By (index, term): when its leader appended it."""
        self.late_ns = 0
        """How much later than that the latest stamp is that anybody gave to an entry, or had from a snapshot."""
        self.bases: dict[int, Configuration] = {}
        """By index that a log begins behind: the configuration in force there."""
        self.sums: dict[int, int] = {}
        self.token_of: dict[tuple[bytes, int], int] = {}
        """By key and owner: the token of its latest grant."""
        self.granted_ns: dict[tuple[int, int], int] = {}
        """By token and renewal: when the grant, or that extension, was appended, or earlier."""

    def note_late(self, where: str, what: object, late_ns: int, snapshot_ns: int) -> None:
        """Leases count from such a stamp: it is as late as that of whoever sent it, and what the way took."""
        if late_ns > self.late_ns:
            if late_ns > self.late_ns + UNDERWAY_NS + snapshot_ns:
                raise Violation(
                    "no stamp long after its grant", f"{where}: {what} is {late_ns // MS} ms late"
                )
            self.late_ns = late_ns
