"""The observations that the checks keep for each process and each domain."""

from tests.server.raft.invariants import Witness
from tests.sim.invariants.idle import Idle
from tests.sim.invariants.lock_manager import ManagerChecks
from tests.sim.world import MS, S, Violation
from ticketing.server.node.leader.state import ServingLeader
from ticketing.server.node.snapshots.stream import SnapshotSender
from ticketing.server.node.state.replicated import ReplicatedState
from ticketing.server.raft.core import Raft
from ticketing.server.raft.election import Role
from ticketing.server.raft.entry import Entry
from ticketing.server.raft.types import Configuration, Member

UNDERWAY_NS = 8 * S
"""Entries may wait behind a partition for the user timeout, and then stay unread for 3 s."""

Content = tuple[int, bytes]
"""Kind and data of an entry."""


class Observation:
    """A process's state at its last check."""

    __slots__ = (
        "applied",
        "base",
        "commit",
        "commit_led",
        "facts",
        "idle",
        "last",
        "last_index",
        "manager_checks",
        "raft",
        "role",
        "sender",
        "serving",
        "shared",
        "skipped",
        "standing",
        "state",
        "term",
        "token",
        "witness",
    )

    def __init__(self) -> None:
        self.idle = Idle()
        self.manager_checks = ManagerChecks()
        self.raft: Raft | None = None
        self.witness: Witness | None = None
        self.facts: tuple[object, ...] = ()
        """The checks are skipped while this is unchanged."""
        self.last: Entry | None = None
        self.last_index = 0
        self.base = 0
        """The log's base index."""
        self.shared = 0
        """The last committed index that it has received in a tail. The sender's log bounds those entries."""
        self.applied = 0
        self.term = self.commit = 0
        self.role = Role.FOLLOWER
        self.state: ReplicatedState | None = None
        self.token = 0
        self.serving: ServingLeader | None = None
        self.commit_led = 0
        """Its commit index as leader of the current term."""
        self.standing: tuple[int, Role, int] | None = None
        self.skipped = 0
        self.sender: SnapshotSender | None = None


class Domain:
    """The combined history of a domain's processes."""

    def __init__(self, first_token: int, formed_ns: int) -> None:
        self.first_token = first_token
        self.formed_ns = formed_ns
        """When the first member learned of the domain."""
        self.highest_token = first_token - 1
        """The highest fencing token granted."""
        self.voters: dict[Member, None] = {}
        """Every voter of any committed configuration."""
        self.leaders: dict[int, Member] = {}
        self.decided: dict[int, tuple[int, Content]] = {}
        """The term and content of each committed index."""
        self.highest = 1
        self.leader_commit = 1
        """The highest index that one of its leaders has committed."""
        self.applied = 1
        """The highest index that any of its members has applied."""
        self.known: dict[tuple[int, int], Content] = {}
        """Entry content by index and term."""
        self.behind: dict[tuple[int, int], int] = {}
        """The preceding entry's term, by index and term."""
        self.appended_ns: dict[tuple[int, int], int] = {}
        """By (index, term): when its leader appended it."""
        self.gate_checked: set[tuple[int, int]] = set()
        """The entries whose clock gate was checked as their leader exited."""
        self.late_ns = 0
        """The largest delay so far between an append and any member's timestamp for it."""
        self.bases: dict[int, Configuration] = {}
        """The configuration at each log base index."""
        self.sums: dict[int, int] = {}
        self.token_of: dict[tuple[bytes, int], int] = {}
        """By key and owner: the token of its latest grant."""
        self.granted_ns: dict[tuple[int, int], int] = {}
        """A lower bound on the append time, by fencing token and renewal."""

    def note_late(self, where: str, what: object, late_ns: int, extra_ns: int) -> None:
        """Check that a timestamp is at most one transfer later than its sender's.

        `extra_ns` is the time to send a snapshot, or the downtime of a member that has just resumed after a reboot.
        """
        if late_ns > self.late_ns:
            if late_ns > self.late_ns + UNDERWAY_NS + extra_ns:
                raise Violation(
                    "no timestamp long after its grant", f"{where}: {what} is {late_ns // MS} ms late"
                )
            self.late_ns = late_ns
