"""Request and response bodies. The OpenAPI schemas are generated from them, including the docstrings."""

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from ticketing import client
from ticketing.protocol.fields import (
    HOLDERS_LISTED_MAX,
    KEY_BYTES_MAX,
    LEASE_MAX,
    LEASE_MIN,
    NOTE_BYTES_MAX,
    PERMITS_MAX,
    SET_KEYS_MAX,
    WAIT_MAX,
)
from ticketing.protocol.frames import AT_ONCE

Key = Annotated[
    str,
    Meta(
        description=f"A key or semaphore name: 1 to {KEY_BYTES_MAX} bytes of UTF-8 without spaces or line breaks.",
        examples=["stock/42"],
        # The client library checks these, with better messages.
        extra_json_schema={"minLength": 1, "maxLength": KEY_BYTES_MAX, "pattern": r"^[^ \r\n]+$"},
    ),
]
Keys = Annotated[
    list[Key], Meta(min_length=1, max_length=SET_KEYS_MAX, description="Keys that are granted together.")
]
Limit = Annotated[
    int, Meta(ge=1, le=PERMITS_MAX, description="Makes `key` a semaphore with this many permits.")
]
Pool = Annotated[
    bool,
    Meta(
        description="Makes `key` a semaphore with the limit that an operator has set with `ticketing pool set`."
    ),
]
Weight = Annotated[
    int,
    Meta(
        ge=1,
        le=PERMITS_MAX,
        description="How many of the semaphore's permits to take together, at most its limit. The default is 1.",
    ),
]
Shared = Annotated[
    bool, Meta(description="Hold `key` as one of many readers. A request without this is the writer.")
]
OtherLimits = Annotated[
    bool,
    Meta(
        description="Wait for a semaphore that is in use with another limit, instead of getting `conflict`. "
        "The permit is granted when this limit and every holder's allow it."
    ),
]
Note = Annotated[
    str,
    Meta(
        description=f"Text that `inspect` shows with the grant: up to {NOTE_BYTES_MAX} bytes of UTF-8 without "
        "control characters.",
        extra_json_schema={"maxLength": NOTE_BYTES_MAX, "pattern": r"^[^\x00-\x1f\x7f-\x9f]*$"},
    ),
]
MaxWaiting = Annotated[
    int,
    Meta(
        ge=1,
        description="Fail at once with `timeout` if this many requests of your client token already wait for the key "
        "at this gateway. Only requests with this field count.",
    ),
]
Slot = Annotated[
    int,
    Meta(ge=0, description="The permit's number, or the lowest of several. Fencing tokens rise per slot."),
]
Slots = Annotated[
    list[Annotated[int, Meta(ge=0)]],
    Meta(description="The numbers of all permits, in rising order. Fence each of them."),
]
Version = Annotated[
    str,
    Meta(pattern="^[0-9]{1,20}$", description="Identifies the set of holders. Compare it only for equality."),
]
Wait = Annotated[float, Meta(ge=0, le=WAIT_MAX, description="Seconds to wait. 0 tries once.")]
Lease = Annotated[
    float, Meta(ge=LEASE_MIN, le=LEASE_MAX, description="Seconds until the grant expires, rounded up.")
]
Budget = Annotated[
    float, Meta(ge=0, le=LEASE_MAX, description="Refuse a grant with fewer seconds left. At most `lease`.")
]
FencingToken = Annotated[
    str,
    Meta(
        pattern="^[0-9]{1,19}$",
        description="The fencing token, below 2^62. It is a string because many JSON parsers round large numbers.",
    ),
]
Domain = Annotated[
    str,
    Meta(
        description="The cluster lifetime that issued the grant. A grant from another domain is `not_held`."
    ),
]
ValidMs = Annotated[
    int,
    Meta(
        ge=0,
        description="The lease lasts at least this many milliseconds from the moment before you sent this request. "
        "It includes the time spent waiting, so never count it from the response.",
    ),
]


class Acquire(Struct, forbid_unknown_fields=True):
    """Give `key` for a lock or a reader, `keys` for a key set, or `key` with `limit` or `pool` for permits."""

    key: Key | UnsetType = UNSET
    keys: Keys | UnsetType = UNSET
    limit: Limit | UnsetType = UNSET
    pool: Pool = False
    weight: Weight | UnsetType = UNSET
    shared: Shared = False
    allow_other_limits: OtherLimits = False
    note: Note = ""
    wait: Wait = 30
    lease: Lease = 30
    min_work_budget: Budget = 0
    max_waiting: MaxWaiting | UnsetType = UNSET

    def __post_init__(self) -> None:
        if (self.key is UNSET) == (self.keys is UNSET):
            raise ValueError("Expected either `key` or `keys`")
        if self.pool and self.limit is not UNSET:
            raise ValueError("The cluster stores a pool's limit; use either `pool` or `limit`")
        if self.keys is not UNSET and self.takes_permits:
            raise ValueError("A semaphore has one name; use `limit` or `pool` with `key`")
        if self.shared and (self.keys is not UNSET or self.takes_permits):
            raise ValueError("A reader locks one key; use `shared` without `keys`, `limit` and `pool`")
        if self.allow_other_limits and self.limit is UNSET:
            raise ValueError("Only a semaphore has a limit; use `allow_other_limits` with `limit`")
        if self.weight is not UNSET and not self.takes_permits:
            raise ValueError("Only a semaphore has permits; use `weight` with `limit` or `pool`")

    @property
    def takes_permits(self) -> bool:
        """Whether the request is for a semaphore."""
        return self.pool or self.limit is not UNSET


class Grant(Struct, omit_defaults=True):
    """A granted lock. Post it to extend or release it. Leave out `slots` if it has more than 1,000."""

    key: Key
    keys: Keys
    token: FencingToken
    lease: Lease
    valid_ms: ValidMs
    domain: Domain | None = None
    slot: Slot | None = None
    shared: Annotated[bool, Meta(description="Other readers may hold the key too.")] = False
    slots: Slots | None = None


class Release(Struct):
    """Identifies a grant. Any key of a set stands for the whole set. Other fields are ignored."""

    key: Key
    token: FencingToken
    domain: Domain | None = None


class Extend(Release, kw_only=True):
    """Identifies a grant and gives its new lease. Other fields are ignored."""

    lease: Lease


class Extended(Struct):
    """The lease has restarted."""

    valid_ms: ValidMs


class Released(Struct):
    """The grant has ended."""

    released: bool


class Inspect(Struct, forbid_unknown_fields=True):
    """Names a key, or any one key of a set."""

    key: Key


class Watch(Struct):
    """Names a key and the state that the caller knows. Other fields are ignored, so post the last response."""

    key: Key
    version: Version
    wait: Annotated[float, Meta(ge=0, le=WAIT_MAX, description="Seconds to wait for a change.")] = 30

    def __post_init__(self) -> None:
        if int(self.version) >= AT_ONCE:
            raise ValueError("Expected the `version` of an earlier response")


class Holder(Struct, omit_defaults=True):
    """One grant. Its name and note come from another client, so escape them for display."""

    token: FencingToken
    name: Annotated[
        str, Meta(description="The holder's program, host and process. For HTTP callers, the gateway's.")
    ]
    note: str
    held_ms: int
    lease_left_ms: Annotated[
        int, Meta(description="For display. Only `valid_ms` says how long work is safe.")
    ]
    lease: int
    keys: Annotated[
        list[Key], Meta(description="A set's keys if the client token may use all, else this key.")
    ]
    shared: bool = False
    limit: int | None = None
    slot: Slot | None = None
    weight: Annotated[int | None, Meta(description="How many of a semaphore's permits it holds.")] = None


class Pause(Struct):
    """An operator has stopped new grants of a key. Escape the author and the reason for display."""

    key: Key
    who: Annotated[str, Meta(description="The operator's own name and address.")]
    reason: str
    until_ms: Annotated[
        int | None,
        Meta(description="The Unix time in milliseconds at which the pause ends by itself, if it does."),
    ]

    @classmethod
    def of(cls, pause: client.Pause | None) -> Pause | None:
        """Convert the library's value."""
        if pause is None:
            return None
        until_ms = None if pause.until is None else round(pause.until.timestamp() * 1000)
        return cls(pause.key, pause.who, pause.reason, until_ms)


class KeyState(Struct):
    """Who holds and awaits a key. It may have changed by the time it arrives."""

    key: Key
    version: Version
    holders: Annotated[list[Holder], Meta(description=f"The oldest {HOLDERS_LISTED_MAX} holders.")]
    holder_count: int
    waiting: int
    blocked_by: Annotated[
        str | None,
        Meta(
            description="For a free key that is reserved, the held key that its waiters need, if it is in scope."
        ),
    ]
    in_use: Annotated[int, Meta(description="A semaphore's permits in use. For other locks, `holder_count`.")]
    pause: Pause | None = None
    pool_limit: Annotated[int | None, Meta(description="The limit of a pool, including disabled slots.")] = (
        None
    )


class Health(Struct):
    """The check has passed."""

    ok: bool


class ProblemDetails(Struct, omit_defaults=True):
    """An RFC 9457 error. Programs should check `code`, because `title` and `detail` may change."""

    type: str
    code: str
    status: int
    title: str
    detail: str
    pause: Annotated[
        Pause | None, Meta(description="With `timeout` or `busy`: the pause that prevented the grant.")
    ] = None
