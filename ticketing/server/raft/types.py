"""Raft's value types: members, kinds of entries, configurations and settings."""

from enum import IntEnum
from typing import NamedTuple

import msgspec

from ticketing.common.units import MS

MIB = 1 << 20


class InvalidMessageError(Exception):
    """A member sent an impossible message. It has no effect, except for entries before an invalid configuration."""


class Member(NamedTuple):
    """The identity of one process: its node id and the random incarnation that it drew at startup."""

    node_id: int
    incarnation: int

    def __str__(self) -> str:
        return f"{self.node_id}:{self.incarnation & 0xFFFF:04x}"


class EntryKind(IntEnum):
    """The type of a log entry's data."""

    EMPTY = 0
    """A new leader's first entry of its term."""
    COMMANDS = 1
    """The node's commands, opaque to Raft."""
    CONFIGURATION = 2
    """An encoded `ConfigurationChange`, which takes effect when appended."""


class Configuration(msgspec.Struct, frozen=True, array_like=True):
    """Voters and learners. The configuration is joint while `outgoing` is not empty (thesis 4.3)."""

    voters: tuple[Member, ...]
    outgoing: tuple[Member, ...] = ()
    learners: tuple[Member, ...] = ()

    @property
    def joint(self) -> bool:
        """Whether decisions need a majority of `voters` and one of `outgoing`."""
        return bool(self.outgoing)

    def members(self) -> tuple[Member, ...]:
        """Return every member once, in a fixed order."""
        return tuple(dict.fromkeys((*self.voters, *self.outgoing, *self.learners)))

    def is_voter(self, member: Member) -> bool:
        """Whether `member` counts in either majority."""
        return member in self.voters or member in self.outgoing


class ConfigurationChange(msgspec.Struct, frozen=True, array_like=True):
    """The data of a CONFIGURATION entry: the whole configuration and the state machine's part."""

    configuration: Configuration
    context: bytes = b""
    """Node names and addresses, opaque to Raft. The state machine applies them on commit."""


class Base(msgspec.Struct, frozen=True, array_like=True):
    """The start of a log: the last index covered by a snapshot or by the domain's initial state."""

    index: int
    term: int
    configuration: Configuration


class SavedEntry(NamedTuple):
    """An `Entry` in a `SavedLog`."""

    term: int
    kind: int
    data: bytes
    stamp_ns: int


class SavedLog(msgspec.Struct, frozen=True):
    """All that a member must remember to continue in another process. The field names are a stored format."""

    term: int
    vote: Member | None
    base: Base
    entries: list[SavedEntry]
    """From the index after `base`."""
    applied_index: int
    commit_index: int


BLANK = Base(0, 0, Configuration(()))
"""The base of a joining process without a log. It votes when asked and accepts a snapshot, but never campaigns."""


def first_base(configuration: Configuration) -> Base:
    """Return the base of a new domain.

    The initial state (domain id, first fencing token) is in no entry. Index 1 forces a blank process to get it from
    a snapshot.
    """
    return Base(1, 1, configuration)


class RaftSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Raft settings. Times are nanoseconds and sizes are bytes."""

    heartbeat_ns: int = 50 * MS
    election_timeout_min_ns: int = 400 * MS
    election_timeout_max_ns: int = 800 * MS
    """Each election timeout is drawn from (min, max]."""
    leader_lease_ns: int = 400 * MS
    """A member refuses votes for this long after hearing from the leader."""
    quorum_check_ns: int = 800 * MS
    """A leader that has not heard a majority for this long steps down."""
    quorum_check_every_ns: int = 50 * MS
    orphan_campaign_max_ns: int = 100 * MS
    """The longest wait before campaigning once the leader's process is known to have exited."""
    batch_ns: int = 10 * MS
    """The interval between appends to members outside the fastest majority. 0 sends to all members at once."""
    fallback_ns: int = 3 * MS
    """Those members get their batch early if an entry stays uncommitted, or no entry follows, for this long."""
    apply_batch_bytes: int = 4096
    """While entries keep arriving, a follower collects this much before it applies them."""
    transfer_timeout_ns: int = 800 * MS
    uncommitted_bytes_max: int = 16 * MIB
    uncommitted_bytes_reserved: int = 1 * MIB
    """The part of `uncommitted_bytes_max` reserved for releases, cancels and expiries."""
    inflight_bytes_max: int = 1 * MIB
    """The limit on unacknowledged entries per follower."""
    message_bytes_max: int = 256 * 1024
    log_keep_bytes: int = 16 * MIB
    """Applied entries kept for followers that lag a little."""
    learner_log_bytes_max: int = 256 * MIB
    """The limit on applied entries retained for a member that is receiving a snapshot."""
