"""Records for active keys and the requests on them."""

from collections import deque
from collections.abc import Callable
from typing import Final

from ticketing.common.units import MS, NEVER_NS, SECOND
from ticketing.protocol.fields import WAIT_MAX
from ticketing.server.locks.commands import Revoke
from ticketing.server.locks.manager.session import ManagerSession
from ticketing.server.locks.token_names import owner_id_of

SERIAL_BITS: Final = 48
"""A rank is an arrival time followed by a serial number of this width."""

LIMITED_WAIT_MAX_MS: Final = (WAIT_MAX - 1) * 1000
"""Any longer wait rounds up to the longest one that a request can carry."""

AGE_MAX_NS: Final = 3_650 * 86_400 * SECOND
"""Reports cut the age that a client claims, so that the start of its call is still a date."""

EXCLUSIVE: Final = 0
"""The limit of a lock or key set."""

# Values of `ActiveKey.in_flight`.
NOTHING: Final = 0
FREEING: Final = 1
GRANTING: Final = 2
EXTENDING: Final = 3
RESERVED: Final = 4  # by the grant of a key set
FOLLOWED: Final = 5  # an end with the next grant in flight behind it; see `EndingGrants.followed`

# Values of `Request.kind`.
RELEASE: Final = 1
EXTEND: Final = 2
CANCEL: Final = 3
REVOKE: Final = 4
INSPECT: Final = 5
TIMEOUT: Final = 6


def max_holders(limit: int) -> int:
    """Return the total weight that a request with this limit tolerates on a key, its own included."""
    return 1 if limit == EXCLUSIVE else limit


class Batch:
    """Shared by all commands of one iteration, so that one assignment timestamps them all."""

    taken_ns: int = -1
    """Elapsed time at which the node took the commands to propose them; negative until then."""


class Group:
    """What an acquire wants, unless that is a plain lock. As on the wire, `limit` tells the three kinds apart.

    - A key set has the limit EXCLUSIVE, and is the only holder of each of its keys.
    - A permit has its semaphore's limit, from 1 to 10,000, and shares its name only with other permits.
    - A reader has the limit SHARED. It shares its key with other readers, and queues together with locks and key sets.
    """

    __slots__ = ("keys", "limit", "needs_pool", "other_limits", "shown_limit", "waiters", "weight")

    def __init__(
        self,
        keys: tuple[bytes, ...],
        limit: int,
        other_limits: bool = False,
        weight: int = 1,
        needs_pool: bool = False,
    ) -> None:
        self.keys = keys
        self.limit = limit
        self.other_limits = other_limits
        """The request queues although the semaphore is in use with another limit."""
        self.weight = weight
        """How many permits the request takes. Only a semaphore's can be above 1."""
        self.needs_pool = needs_pool
        """The caller relies on the limit that the cluster stores, so `limit` is only the largest possible one."""
        self.shown_limit = limit
        """What a conflict with this request reports. For a caller without a limit, that is its pool's."""
        self.waiters: list[Waiter] = []
        """While queued: the request's waiter on the first key, then a copy of it on each other key."""


class Waiter:
    """An acquire request, from arrival to reply.

    Only `KeyLists` and `Deadlines` change the links. An uncontended acquire is proposed at once and is never linked.
    """

    __slots__ = (
        "ahead",
        "began_ns",
        "behind",
        "due_ahead",
        "due_behind",
        "first_us",
        "group",
        "holds",
        "lease",
        "note",
        "op",
        "owner",
        "owner_id",
        "rank",
        "read_ns",
        "session",
        "state",
        "wait_ms",
    )

    ahead: Waiter | None
    behind: Waiter | None
    due_ahead: Waiter | None
    due_behind: Waiter | None

    def __init__(
        self, session: ManagerSession, op: int, wait_ms: int, lease: int, owner: int, read_ns: int
    ) -> None:
        self.session = session
        self.op = op
        """`frames.ACQUIRE`, `Q` or `W`, which selects the reply frames."""
        self.wait_ms = wait_ms
        """0 is a try-acquire, which never joins the key's queue and has no deadline."""
        self.lease = lease
        self.owner = owner
        self.owner_id = owner_id_of(owner, session.rights.name) if session.rights.name else owner
        """Identifies the owner across all client tokens. Replies and grants carry `owner`."""
        self.read_ns = read_ns
        """Elapsed time, sampled after the request's bytes were read."""
        self.began_ns = read_ns
        """When the call began, which is earlier if this request continues it. Only reports may use this."""
        self.first_us = 0
        """When the call began by the client's clock, or 0 without `W`. It identifies the call across its requests."""
        self.rank = 0
        """The position by which every queue is sorted. To save memory, it stays 0 while no other request competes."""
        self.group: Group | None = None
        self.note = ""
        self.holds: tuple[int, ...] | None = None
        """The fencing tokens that the caller keeps while it waits, or None if the frame had no options."""
        self.state: ActiveKey | None = None
        """The key it is waiting for; None while it is not waiting."""

    @property
    def due_ns(self) -> int:
        """When the wait ends. Storing it would take 64 bytes per waiter."""
        return self.read_ns + self.wait_ms * MS if self.wait_ms else NEVER_NS

    @property
    def has_longest_wait(self) -> bool:
        """Whether the caller may ask again when this wait ends, as one without a limit does."""
        return self.wait_ms > LIMITED_WAIT_MAX_MS

    @property
    def has_limited_wait(self) -> bool:
        """Whether the caller queues, and gives up when this wait ends."""
        return self.wait_ms > 0 and not self.has_longest_wait

    @property
    def is_long_call(self) -> bool:
        """Whether the whole call has no limited wait, even if this is its last and shorter request."""
        return self.has_longest_wait or self.read_ns - self.began_ns + self.wait_ms * MS > WAIT_MAX * SECOND

    def waited_ms(self, now_ns: int) -> int:
        """Return how long the call has waited."""
        return (now_ns - self.began_ns) // MS if now_ns > self.began_ns else 0

    @property
    def limit(self) -> int:
        """The limit on the wire: EXCLUSIVE for a lock or key set, SHARED for a reader, otherwise a semaphore's."""
        return EXCLUSIVE if self.group is None else self.group.limit

    @property
    def weight(self) -> int:
        """How many permits the request takes. It is 1 for every other kind of request."""
        return 1 if self.group is None else self.group.weight

    @property
    def entries(self) -> list[Waiter]:
        """The queued request's waiter on each of its keys. The first one stands for the request."""
        return [self] if self.group is None else self.group.waiters

    @property
    def key_count(self) -> int:
        """The number of the request's keys. Moving or removing it costs this much of a slice."""
        return 1 if self.group is None else len(self.group.keys)

    def ensure_rank(self) -> int:
        """Return the rank. A waiter that had none is ranked ahead of every later arrival."""
        self.rank = self.rank or self.read_ns << SERIAL_BITS
        return self.rank


class Request:
    """A release, extension, cancel, revocation, inspection, or timed-out acquire that awaits its reply."""

    __slots__ = (
        "command",
        "dequeued",
        "done",
        "ident",
        "key",
        "kind",
        "lease",
        "merged",
        "owner_id",
        "session",
        "waiter",
    )

    command: Revoke  # REVOKE only
    done: Callable[[int], None]  # REVOKE only
    owner_id: int  # CANCEL only
    waiter: Waiter  # TIMEOUT only

    def __init__(self, kind: int, session: ManagerSession, ident: int, key: bytes, lease: int = 0) -> None:
        self.kind = kind
        self.session = session
        self.ident = ident
        """The owner for CANCEL, otherwise the fencing token."""
        self.key = key
        self.lease = lease
        self.dequeued = False
        """CANCEL: it has removed a waiter or a grant of this key."""
        self.merged: tuple[Request, ...] = ()
        """EXTEND: other extensions that the same command answers."""


class ActiveKey:
    """An active key: one with waiters, unanswered requests or a command in flight.

    Invariants: it tracks at most one command in flight, and `grantee` is set exactly while that command is a grant.
    """

    __slots__ = (
        "backlog",
        "batch",
        "deferred_in",
        "first",
        "free",
        "grantee",
        "in_flight",
        "key",
        "last",
        "request",
        "try_waiter",
        "undelivered",
        "waiting",
        "watched",
    )

    batch: Batch
    """The batch of the command in flight."""

    def __init__(self, key: bytes, free: bool) -> None:
        self.key = key
        self.in_flight = NOTHING
        self.grantee: Waiter | None = None
        self.request: Request | None = None
        """The request that caused the command in flight, if any."""
        self.backlog: deque[Request] | None = None
        """Requests that have not been proposed yet, in arrival order."""
        self.first: Waiter | None = None
        self.last: Waiter | None = None
        self.waiting = 0
        self.try_waiter: Waiter | None = None
        """A try-acquire that awaits a release in flight, or budget. It found the queue empty, so it goes first."""
        self.undelivered = 0
        """The fencing token of a grant that reached no client. It is released before anything else."""
        self.watched: ManagerSession | None = None
        """When this session ends, a waiter with the same owner may take over its grant."""
        self.free = free
        """The key had no holder when last settled. The key limit counts such keys on top of the table."""
        self.deferred_in: dict[ActiveKey, None] | None = None
        """The queue of `ActiveKeys` in which the key is deferred."""
