"""The replicated lock commands. Tags and field order are a released format.

The commands of one leader iteration share a log entry, or several entries if there are many. They are applied in
order, and a command whose condition fails does not affect the others.
"""

from typing import Annotated, final

import msgspec

from ticketing.server.locks.change import ANY_RENEWAL, UNKNOWN_WAIT, ChangeOwner


@final
class PackedChange(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """A `ChangeOwner` in MessagePack. Only the codec uses it."""

    key: bytes
    expect: int
    owner: Annotated[int, msgspec.Meta(ge=0)] = 0
    """Compiled code keeps it in an unsigned machine word."""
    lease: int = 0
    wall_ms: int = 0
    name: str = ""
    renewal: int = ANY_RENEWAL
    by: str = ""
    waited_ms: int = UNKNOWN_WAIT


class Extend(msgspec.Struct, frozen=True, array_like=True, tag=2, gc=False):
    """Restarts the lease of fencing token `expect` at this entry. It never shortens the lease."""

    key: bytes
    expect: int
    lease: int


class Cancel(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """Adds owners to the last 65,536 cancelled owners. It changes no key."""

    owners: tuple[int, ...]


class Revoke(msgspec.Struct, frozen=True, gc=False):
    """An operator's `ChangeOwner`. `command_id` makes it idempotent, and every node that applies it audits it."""

    command_id: str
    change: ChangeOwner
    who: str
    why: str


@final
class PackedRevoke(msgspec.Struct, frozen=True, array_like=True, tag=4, gc=False):
    """A `Revoke` in MessagePack. Only the codec uses it."""

    command_id: str
    change: PackedChange
    who: str
    why: str


class Grant(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """Grants all of `keys` or none. With a `limit`, it grants one permit of the semaphore `keys[0]` instead."""

    keys: tuple[bytes, ...]
    limit: int
    owner: int
    lease: int
    wall_ms: int
    name: str
    waited_ms: int = UNKNOWN_WAIT

    weight = 1  # It has no annotation, so it is no field of the encoding.


class GrantAnyLimit(Grant, frozen=True, array_like=True, tag=6, gc=False):
    """A `Grant` to a reader, or of a permit whose holders have other limits. A plain `Grant` has no effect there."""


class GrantWeighted(GrantAnyLimit, frozen=True, array_like=True, tag=7, gc=False):
    """Grants `weight` permits under one fencing token, or none.

    It has its own tag, because a node skips a field that it does not know, and would then count one permit.
    """

    weight: int = 1


class GrantPooled(GrantWeighted, frozen=True, array_like=True, tag=8, gc=False):
    """Grants a pool's lowest free slots that are not `disabled`. It needs cluster version 3.

    `limit` is the pool's. The limits under which the other holders were granted do not count.
    """

    disabled: tuple[int, ...] = ()


class RaiseTokens(msgspec.Struct, frozen=True, array_like=True, tag=20, gc=False):
    """Makes the next fencing token at least `floor`. It changes no key."""

    floor: int


_PackedAsItIs = Extend | Cancel | Grant | GrantAnyLimit | GrantWeighted | GrantPooled | RaiseTokens
LockCommand = ChangeOwner | Revoke | _PackedAsItIs
PackedCommand = PackedChange | PackedRevoke | _PackedAsItIs
