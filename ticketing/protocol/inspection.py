"""The text of an `S` reply, which describes one key. See design/wire-protocol.md#inspection."""

from __future__ import annotations

from typing import NamedTuple

from ticketing.protocol.fields import without_controls

_KEY_FIELDS = 5


class HolderInfo(NamedTuple):
    """One holder of a key. Its name and note come from another client, so escape them for a terminal."""

    token: int
    held_ms: int
    """By the leaders' wall clocks, for display only."""
    lease_left_ms: int
    lease_s: int
    limit: int
    """0 for a lock or key set, SHARED for a reader, otherwise the limit of a permit."""
    slot: int
    name: str
    note: str
    keys: tuple[bytes, ...]
    """All keys of a key set that is wholly in scope, otherwise empty."""


class KeyInfo(NamedTuple):
    """Who holds and awaits a key."""

    key: bytes
    version: int
    """Changes exactly when the set of holders does, and is equal at every leader."""
    holder_count: int
    waiting: int
    blocked_by: bytes
    """For a key without holders, the held key that its waiters are waiting for. Empty if none, or out of scope."""
    holders: tuple[HolderInfo, ...]
    """The oldest HOLDERS_LISTED_MAX, or only the requested one."""


def format_state(info: KeyInfo) -> bytes:
    """Return the text for `frames.encode_state`."""
    fields = [info.key, b"%d\r%d\r%d" % (info.version, info.holder_count, info.waiting), info.blocked_by]
    for holder in info.holders:
        fields.append(b"%d\r%d\r%d\r%d\r%d\r%d" % holder[:6])
        fields += (without_controls(holder.name).encode(), without_controls(holder.note).encode())
        fields.append(b" ".join(holder.keys))
    return b"\r".join(fields)


def parse_state(text: bytes) -> KeyInfo:
    """Parse the text of an `S` reply. Raises ValueError if it is malformed."""
    fields = text.split(b"\r")
    key, version, holder_count, waiting, blocked_by = fields[:_KEY_FIELDS]
    size, holders = len(HolderInfo._fields), []
    for start in range(_KEY_FIELDS, len(fields), size):
        *numbers, name, note, keys = fields[start : start + size]
        token, held_ms, left_ms, lease_s, limit, slot = map(int, numbers)
        set_keys = tuple(keys.split(b" ")) if keys else ()
        holders.append(
            HolderInfo(token, held_ms, left_ms, lease_s, limit, slot, name.decode(), note.decode(), set_keys)
        )
    return KeyInfo(key, int(version), int(holder_count), int(waiting), blocked_by, tuple(holders))
