"""The replicated member records: the node name and addresses of each process in Raft's configuration.

The entry that adds a learner creates its record. The first committed configuration without the member deletes it, so
an outgoing voter keeps its record throughout a joint change.
"""

from collections.abc import Iterable

import msgspec

from ticketing.server.node.settings import NodeList
from ticketing.server.node.state.initial import InitialMember
from ticketing.server.raft.types import Configuration, ConfigurationChange, Member

COMMANDS_MAX = 1024
"""How many used operator commands are remembered, and how many undone ones."""

# Limits belong in `membership.messages`. A limit in these replicated types could stop every node at once.


class MemberRecord(msgspec.Struct, frozen=True, array_like=True):
    """One process that is a voter or a learner."""

    place: str
    node_id: int
    incarnation: int
    client: str
    """`host:port`, like `peer` and `admin`."""
    peer: str
    admin: str
    command_id: str = ""
    """The operator command that lets this process replace a live voter, or "" for a plain rejoin."""

    @property
    def member(self) -> Member:
        """The Raft identity."""
        return Member(self.node_id, self.incarnation)


class MembersChange(msgspec.Struct, frozen=True, array_like=True):
    """The state machine's part of a configuration entry."""

    what: str
    """`add` a learner, `swap` it for its node's voter, `give_up` on it, `undo` for an operator, or `plan` and
    `resize` for the first and last step of a resize.
    """
    place: str
    node_id: int
    """The learner's node id."""
    records: tuple[MemberRecord, ...] = ()
    """The records that this entry creates."""
    command_id: str = ""
    who: str = ""
    why: str = ""

    def encode(self) -> bytes:
        """Return the bytes for `ConfigurationChange.context`."""
        return msgspec.msgpack.encode(self)


class ListChange(MembersChange, frozen=True):
    """A change that also makes a new node list."""

    nodes: NodeList | None = None


class _Image(msgspec.Struct, frozen=True, array_like=True):
    """The snapshot encoding of `Members`."""

    records: tuple[MemberRecord, ...]
    highest: int
    newest_swap: int
    used: tuple[str, ...]
    undone: tuple[str, ...]


class _ImageWithLists(_Image, frozen=True):
    """The encoding once a domain has made a node list."""

    nodes: NodeList | None = None
    incoming: NodeList | None = None
    plan: NodeList | None = None


_change_decoder = msgspec.msgpack.Decoder(ListChange)
_image_decoder = msgspec.msgpack.Decoder(_ImageWithLists)


class Members:
    """The records of the applied configuration, and the ids already used. Equal on all nodes at equal indexes."""

    __slots__ = ("_records", "highest", "incoming", "newest_swap", "nodes", "plan", "undone", "used")

    def __init__(self, records: Iterable[MemberRecord | InitialMember] = ()) -> None:
        known = (record if isinstance(record, MemberRecord) else MemberRecord(*record) for record in records)
        self._records = {record.node_id: record for record in sorted(known, key=_node_id)}
        self.highest = max(self._records, default=0)
        """The highest node id ever used in this domain."""
        self.newest_swap = 0
        """The node id of the most recently promoted voter, or 0."""
        self.used: tuple[str, ...] = ()
        """Commands that have replaced a voter, oldest first. Each works once, or a leftover process could evict its
        own successor.
        """
        self.undone: tuple[str, ...] = ()
        """Undone commands, oldest first. Their processes are refused."""
        self.nodes: NodeList | None = None
        """The newest node list that this domain has made."""
        self.incoming: NodeList | None = None
        """The list of an open joint change. It must wait for the end, because it retires the outgoing voters."""
        self.plan: NodeList | None = None
        """The list that an operator's resize asks for."""

    def open_plan(self, nodes: NodeList) -> NodeList | None:
        """Return the plan, unless the list in use has overtaken it."""
        return self.plan if self.plan is not None and self.plan.generation > nodes.generation else None

    @property
    def records(self) -> tuple[MemberRecord, ...]:
        """All records in node id order."""
        return tuple(self._records.values())

    def by_node_id(self, node_id: int) -> MemberRecord | None:
        """Return the record with this node id, if any."""
        return self._records.get(node_id)

    def find(self, member: Member) -> MemberRecord | None:
        """Return the record of exactly this process, if any."""
        record = self._records.get(member.node_id)
        return record if record is not None and record.incarnation == member.incarnation else None

    def name_of(self, member: Member) -> str:
        """Return a member's node name, or its id if it has no record."""
        record = self.find(member)
        return record.place if record is not None else str(member)

    def by_incarnation(self, incarnation: int) -> MemberRecord | None:
        """Return the record with this incarnation, if any."""
        for record in self._records.values():
            if record.incarnation == incarnation:
                return record
        return None

    def voter_of(self, name: str, configuration: Configuration) -> MemberRecord | None:
        """Return a node's voter. In a joint configuration, return the incoming one."""
        for voter in configuration.voters:
            record = self.find(voter)
            if record is not None and record.place == name:
                return record
        return None

    def removed(self, node_id: int) -> bool:
        """Return whether a committed configuration has removed this node id."""
        return 0 < node_id <= self.highest and node_id not in self._records

    def next_node_id(self, configuration: Configuration) -> int:
        """Return an unused node id, taking an uncommitted `configuration` into account."""
        return max([self.highest, *(member.node_id for member in configuration.members())]) + 1

    def apply(self, change: ConfigurationChange) -> list[MemberRecord]:
        """Apply a configuration entry, and return the removed records.

        Raft proposes the end of a joint change itself, without a context, so removals follow from the configuration
        alone. Raises `msgspec.DecodeError` for an unreadable context.
        """
        if change.context:
            self._apply_context(_change_decoder.decode(change.context))
        if self.incoming is not None and not change.configuration.joint:
            self.nodes, self.incoming, self.plan = self.incoming, None, None
        members = change.configuration.members()
        removed = [record for record in self._records.values() if record.member not in members]
        for record in removed:
            del self._records[record.node_id]
        return removed

    def _apply_context(self, change: ListChange) -> None:
        if change.what == "plan":
            self.plan = change.nodes
        else:
            self.incoming = change.nodes
        for record in change.records:
            assert record.node_id > self.highest, f"NodeId {record.node_id} used again ({self.highest})"
            self._records[record.node_id] = record
            self.highest = record.node_id
        if change.what == "swap":
            self.newest_swap = change.node_id
            self.used = _remember(self.used, change.command_id)
        elif change.what == "undo":
            self.undone = _remember(self.undone, change.command_id)

    def encode(self) -> bytes:
        """Encode the state. Equal states give equal bytes."""
        fields = (self.records, self.highest, self.newest_swap, self.used, self.undone)
        lists = (self.nodes, self.incoming, self.plan)
        return msgspec.msgpack.encode(_ImageWithLists(*fields, *lists) if any(lists) else _Image(*fields))

    @classmethod
    def decode(cls, image: bytes | memoryview) -> Members:
        """Decode the output of `encode`. Raises `msgspec.DecodeError` for anything else."""
        decoded = _image_decoder.decode(image)
        members = cls(decoded.records)
        members.highest = max(members.highest, decoded.highest)
        members.newest_swap = decoded.newest_swap
        members.used = decoded.used
        members.undone = decoded.undone
        members.nodes, members.incoming, members.plan = decoded.nodes, decoded.incoming, decoded.plan
        return members


def _remember(commands: tuple[str, ...], command_id: str) -> tuple[str, ...]:
    return (*commands, command_id)[-COMMANDS_MAX:] if command_id else commands


def _node_id(record: MemberRecord) -> int:
    return record.node_id
