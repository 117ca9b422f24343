"""The state that Raft replicates: locks, members and domain parameters."""

import zlib

from ticketing.common.units import SECOND
from ticketing.server.locks.codec import decode_commands
from ticketing.server.locks.commands import LockCommand
from ticketing.server.locks.table.table import LockTable
from ticketing.server.node.state.domain import DomainInfo
from ticketing.server.node.state.initial import InitialState
from ticketing.server.node.state.members import MemberRecord, Members
from ticketing.server.raft.entry import Entry
from ticketing.server.raft.messages import decode_change
from ticketing.server.raft.types import Base, Configuration, EntryKind, Member, first_base

__all__ = ["DomainInfo", "ReplicatedState", "formed_state"]

_COMMANDS = EntryKind.COMMANDS
_CONFIGURATION = EntryKind.CONFIGURATION


class ReplicatedState:
    """The deterministic state machine. Applying an entry reads only the entry and this state."""

    __slots__ = (
        "_removed",
        "applied_index",
        "applied_term",
        "domain",
        "members",
        "quarantine_stamp_ns",
        "table",
    )

    def __init__(
        self,
        domain: DomainInfo,
        table: LockTable,
        members: Members,
        applied: Base,
        quarantine_stamp_ns: int,
    ) -> None:
        self.domain = domain
        self.table = table
        self.members = members
        self.applied_index = applied.index
        self.applied_term = applied.term
        self._removed: list[MemberRecord] = []
        self.quarantine_stamp_ns = quarantine_stamp_ns
        """The start of the quarantine on this node's elapsed clock. Like lease timestamps, it is local."""

    def quarantine_left_ns(self, now_ns: int) -> int:
        """Return how long the domain must still wait for the leases of earlier domains."""
        quarantine_s = self.domain.quarantine_s
        return max(0, self.quarantine_stamp_ns + quarantine_s * SECOND - now_ns) if quarantine_s else 0

    def end_quarantine_at(self, end_ns: int) -> None:
        """Backdate the start of the quarantine. Snapshots carry that timestamp, so new members inherit the end."""
        self.quarantine_stamp_ns = end_ns - self.domain.quarantine_s * SECOND

    def apply(self, entry: Entry) -> tuple[list[LockCommand], list[int]] | None:
        """Apply one committed entry. For lock commands, return them with their outcomes.

        Raises `UnknownEntry` if this version cannot read it. The node must then stop, or it would diverge.
        """
        assert entry.index == self.applied_index + 1, f"{entry!r} after {self.applied_index}"
        self.applied_index = entry.index
        self.applied_term = entry.term
        if entry.kind == _COMMANDS:
            decoded = entry.decoded
            commands: list[LockCommand] = decode_commands(entry.data) if decoded is None else decoded
            entry.decoded = None
            return commands, self.table.apply(commands, entry.stamp_ns)
        if entry.kind == _CONFIGURATION:
            self._removed += self.members.apply(decode_change(entry.data))
        return None

    def take_removed(self) -> list[MemberRecord]:
        """Return the members removed since the previous call."""
        removed, self._removed = self._removed, []
        return removed

    def checksum(self) -> int:
        """Return a value that is equal on all nodes at equal indexes. It excludes timestamps."""
        return self.table.checksum() ^ self.checksum_without_table()

    def checksum_without_table(self) -> int:
        """Return the checksum of the domain and its members."""
        return zlib.crc32(self.domain.label.encode() + self.members.encode())


def formed_state(initial: InitialState, now_ns: int) -> tuple[ReplicatedState, Base]:
    """Return a new domain's state and the base of its log."""
    voters = tuple(Member(record.node_id, record.incarnation) for record in initial.members)
    base = first_base(Configuration(voters))
    domain = DomainInfo(
        initial.domain_id, initial.first_token, initial.delta_ns, initial.quarantine_s, initial.formed_wall_ms
    )
    state = ReplicatedState(domain, LockTable(initial.first_token), Members(initial.members), base, now_ns)
    return state, base
