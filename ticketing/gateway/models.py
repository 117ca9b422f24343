"""Request and response bodies. The OpenAPI schemas are generated from them, including the docstrings."""

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from ticketing.protocol.fields import KEY_BYTES_MAX, LEASE_MAX, LEASE_MIN, PERMITS_MAX, SET_KEYS_MAX, WAIT_MAX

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
Wait = Annotated[float, Meta(ge=0, le=WAIT_MAX, description="Seconds to wait, rounded up. 0 tries once.")]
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
    """Give `key` for a lock or a reader, `keys` for a key set, or `key` and `limit` for a semaphore permit."""

    key: Key | UnsetType = UNSET
    keys: Keys | UnsetType = UNSET
    limit: Limit | UnsetType = UNSET
    shared: Shared = False
    allow_other_limits: OtherLimits = False
    wait: Wait = 30
    lease: Lease = 30
    min_work_budget: Budget = 0

    def __post_init__(self) -> None:
        if (self.key is UNSET) == (self.keys is UNSET):
            raise ValueError("Expected either `key` or `keys`")
        if self.keys is not UNSET and self.limit is not UNSET:
            raise ValueError("A semaphore has one name; use `limit` with `key`")
        if self.shared and (self.keys is not UNSET or self.limit is not UNSET):
            raise ValueError("A reader locks one key; use `shared` without `keys` and `limit`")
        if self.allow_other_limits and self.limit is UNSET:
            raise ValueError("Only a semaphore has a limit; use `allow_other_limits` with `limit`")


class Grant(Struct, omit_defaults=True):
    """A granted lock. Post it unchanged to extend or release it."""

    key: Key
    keys: Keys
    token: FencingToken
    lease: Lease
    valid_ms: ValidMs
    domain: Domain | None = None
    slot: (
        Annotated[int, Meta(ge=0, description="The permit's number. Fencing tokens rise per slot.")] | None
    ) = None
    shared: Annotated[bool, Meta(description="Other readers may hold the key too.")] = False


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


class Health(Struct):
    """The check has passed."""

    ok: bool


class ProblemDetails(Struct):
    """An RFC 9457 error. Programs should check `code`, because `title` and `detail` may change."""

    type: str
    code: str
    status: int
    title: str
    detail: str
