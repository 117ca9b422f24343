"""What `TicketBroker.inspect` and `TicketBroker.watch` return."""

from __future__ import annotations

from typing import NamedTuple

from ticketing.protocol.fields import SHARED
from ticketing.protocol.inspection import KeyInfo


class Holder(NamedTuple):
    """One holder of a key. Later versions may append fields."""

    token: int
    """The fencing token."""
    name: str
    """The holder's program, host and process ID, as it reported them."""
    note: str
    held_s: float
    """By the cluster's wall clocks, for display only."""
    lease_left_s: float
    lease_s: int
    keys: tuple[str, ...]
    """All keys of a set that is wholly within the client token's scope, otherwise only this key."""
    shared: bool
    limit: int | None
    """A permit's limit. None for a lock."""
    slot: int | None


class KeyState(NamedTuple):
    """Who held and awaited a key when the leader answered. Later versions may append fields."""

    key: str
    holders: tuple[Holder, ...]
    """The oldest 64."""
    holder_count: int
    waiting: int
    blocked_by: str | None
    """For a free key that a waiting request has reserved: the held key that it waits for, if that is in scope."""
    version: int
    """Changes when the holders do. `watch` takes it as `since`."""


def key_state(info: KeyInfo) -> KeyState:
    """Convert a response."""
    holders = []
    for each in info.holders:
        permit = each.limit not in (0, SHARED)
        holder = Holder(
            token=each.token,
            name=each.name,
            note=each.note,
            held_s=each.held_ms / 1000,
            lease_left_s=each.lease_left_ms / 1000,
            lease_s=each.lease_s,
            keys=tuple(key.decode(errors="replace") for key in each.keys or (info.key,)),
            shared=each.limit == SHARED,
            limit=each.limit if permit else None,
            slot=each.slot if permit else None,
        )
        holders.append(holder)
    blocked_by = info.blocked_by.decode(errors="replace") or None
    return KeyState(
        info.key.decode(), tuple(holders), info.holder_count, info.waiting, blocked_by, info.version
    )
