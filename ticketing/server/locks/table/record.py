"""The records of a held key and of its end.

Each record is in two intrusive circular lists with sentinels: token order and expiry order. Insertion and removal
take constant time. A removed record links to `DETACHED`, so reference counting frees it at once.
"""

from typing import TYPE_CHECKING, Final

from ticketing.common.native import mypyc_attr
from ticketing.common.units import SECOND
from ticketing.protocol.fields import SHARED, slots_in
from ticketing.server.locks.change import UNKNOWN_WAIT
from ticketing.server.locks.token_names import NOTE_SEPARATOR, SEPARATOR

if TYPE_CHECKING:
    from mypy_extensions import u64

EARLIEST_NS: Final = -(1 << 62)
"""Earlier than every timestamp. A timestamp can be negative, because a grant can predate this machine's boot."""


@mypyc_attr(acyclic=True)
class LockRecord:
    """One grant of one key. A hand-over creates a new record, and an extension changes the existing one.

    The garbage collector does not track records, which saves 16 bytes each and avoids long pauses. Code that
    removes a record must therefore clear its links, and a discarded table must be dismantled.
    """

    # The table sets the links when it inserts the record.
    newer: LockRecord
    """The next record in fencing-token order."""
    older: LockRecord
    due_next: LockRecord
    """The next record with the same lease length, in timestamp order."""
    due_prev: LockRecord

    # These have no annotation, so in pure Python they take no memory per lock, and no call to read.
    plain = True
    """The grant is one exclusive key, as opposed to a key set, a permit or a shared lock."""
    limit = 0
    slot = 0

    def __init__(
        self,
        key: bytes,
        token: int,
        renewal: int,
        owner: u64,
        label: str,
        lease: int,
        granted_wall_ms: int,
        stamp_ns: int,
        waited_ms: int = UNKNOWN_WAIT,
    ) -> None:
        self.key = key
        self.token = token
        self.renewal = renewal
        """The number of extensions applied so far."""
        self.owner = owner
        self.label = label
        """The client name, note and token name; see `holder_label`."""
        self.lease = lease
        """Whole seconds, 1..250."""
        self.granted_wall_ms = granted_wall_ms
        """The leader's Unix time in milliseconds, for display only."""
        self.stamp_ns = stamp_ns
        """The lease's start by this node's elapsed clock. It is never before the grant or extension, and is local."""
        self.waited_ms = waited_ms
        """How long the holder's call waited. Only the history needs it, so snapshots and checksums leave it out."""

    @property
    def keys(self) -> tuple[bytes, ...]:
        """The keys of the grant as its client named them."""
        return (self.key,)

    @property
    def stored_keys(self) -> tuple[bytes, ...]:
        """Every key under which the index finds the record."""
        return (self.key,)

    @property
    def mask(self) -> int:
        """The slots of a weighted grant, where bit N is slot N. It is 0 for every other grant."""
        return 0

    @property
    def weight(self) -> int:
        """How many permits a weighted grant holds. It is 1 for every other grant."""
        return 1

    @property
    def slots(self) -> tuple[int, ...]:
        """The slots of a semaphore's grant in rising order. A lock, a key set and a reader have none."""
        if self.mask:
            return slots_in(self.mask)
        return (self.slot,) if self.limit and not self.shared else ()

    @property
    def shared(self) -> bool:
        """Whether the holder is a reader."""
        return self.limit == SHARED

    @property
    def due_ns(self) -> int:
        """The lease's expiry by this node's elapsed clock."""
        return self.stamp_ns + self.lease * SECOND

    @property
    def name(self) -> str:
        """The name from the holder's `H` frame."""
        return self.label.partition(SEPARATOR)[0].partition(NOTE_SEPARATOR)[0]

    @property
    def note(self) -> str:
        """The text that the holder attached to its request, or ""."""
        return self.label.partition(SEPARATOR)[0].partition(NOTE_SEPARATOR)[2]

    @property
    def token_name(self) -> str:
        """The name of the holder's client token, or "" if it has none."""
        return self.label.partition(SEPARATOR)[2]

    def __repr__(self) -> str:
        return f"LockRecord({self.key!r}, token={self.token}, renewal={self.renewal}, lease={self.lease})"


@mypyc_attr(acyclic=True)
class GroupRecord(LockRecord):
    """A held key set, permit or shared lock. It is one record, so it is extended, expired and released as a whole.

    `key` is a set's first key, or else a `permit_key`. A reader holds a permit whose limit is SHARED.
    """

    keys: tuple[bytes, ...] = ()
    """All keys of the set, or the semaphore's name alone."""
    limit: int = 0
    """The limit that the holder asked for, or 0 for a set."""
    slot: int = 0

    plain = False

    @property
    def stored_keys(self) -> tuple[bytes, ...]:
        """Each key of a set, or a permit's own key."""
        return (self.key,) if self.limit else self.keys


@mypyc_attr(acyclic=True)
class WeightedRecord(GroupRecord):
    """Several permits of one semaphore. `slot` is the lowest of its slots, and the record is stored under that one.

    It is a class of its own so that other records need no memory for these fields.
    """

    mask: int = 0
    weight: int = 1


@mypyc_attr(acyclic=True)
class Ended:
    """A grant that has ended, with what the history needs to know of its end."""

    def __init__(
        self, held: LockRecord, stamp_ns: int, next_token: int, wall_ms: int, expired: bool, by: str
    ) -> None:
        self.held = held
        self.stamp_ns = stamp_ns
        """When this node received the end, by its elapsed clock."""
        self.next_token = next_token
        self.wall_ms = wall_ms
        """The leader's Unix time in milliseconds."""
        self.expired = expired
        self.by = by
        """The `holder_label` of another client that released the grant, or ""."""


def permit_key(name: bytes, slot: int) -> bytes:
    """Return the key under which a permit is stored. No client key contains a space."""
    return b"%b %d" % (name, slot)


def new_sentinel() -> LockRecord:
    """Return the sentinel of an empty list, for either order."""
    held = LockRecord(b"", 0, 0, 0, "", 0, 0, EARLIEST_NS)
    held.newer = held.older = held.due_next = held.due_prev = held
    return held


DETACHED: Final = new_sentinel()
"""The link target of records that are in no list."""
