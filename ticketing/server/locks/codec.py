"""Encodes lock commands as a log entry. design/log-entries.md describes both formats."""

from typing import TYPE_CHECKING, Final

import msgspec
from librt.strings import (
    BytesWriter,
    read_i64_le,
    read_u32_le,
    read_u64_le,
    write_i64_le,
    write_u32_le,
    write_u64_le,
)
from msgspec.structs import astuple

from ticketing.server.locks.change import ANY_RENEWAL, UNKNOWN_WAIT, ChangeOwner
from ticketing.server.locks.commands import (
    Cancel,
    Extend,
    Grant,
    GrantPooled,
    LockCommand,
    PackedChange,
    PackedCommand,
    PackedRevoke,
    Revoke,
)

if TYPE_CHECKING:
    from mypy_extensions import i64, u64

LIST_FORMAT: Final = 1
"""One MessagePack list. Every release reads it."""
COMPACT_FORMAT: Final = 2
"""Binary records. It needs cluster version 3."""

INTEGER_BYTES_MAX = 9
ENTRY_OVERHEAD_MAX = 64
"""An upper bound on an entry's size beyond the sum of `size_of` over its commands."""

# The first byte of a record in the compact format.
_END: Final = 0
_RELEASE: Final = 1
_GRANT: Final = 2
_HAND_OVER: Final = 3
_TIME: Final = 4
_LABEL: Final = 5
_LISTED: Final = 6

_HEADER_BYTES: Final = 5
_HEADER_WITHOUT_LIST: Final = bytes((COMPACT_FORMAT, 0, 0, 0, 0))
_LIST_FORMAT_BYTE: Final = bytes((LIST_FORMAT,))
_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(list[PackedCommand]).decode

# Sizes in MessagePack without keys, texts and owners: `_LISTED` record, array header and tag 3, `bin8` header 2,
# integer at most 9, lease 3, text header 5. A label's header takes at most 3, which leaves room for an empty `by`.
# A command's own records are smaller than that.
_CHANGE_FIXED: Final = 3 + 2 + 9 + 9 + 3 + 9 + 5 + 9 + 9
_EXTEND_FIXED = 3 + 2 + 9 + 3
_CANCEL_FIXED = 3 + 5
_REVOKE_FIXED = 2 + 5 + 5 + 5


class UnknownEntry(Exception):  # noqa: N818
    """A log entry cannot be decoded. The node must stop, because skipping it would make the replicas diverge."""


def encode_commands(commands: list[LockCommand], compact: bool = False) -> bytes:
    """Return the data of an entry that applies `commands` in order. `compact` needs cluster version 3 in force."""
    return _encode_compact(commands) if compact else _LIST_FORMAT_BYTE + _encode_list(commands)


def decode_commands(data: memoryview | bytes) -> list[LockCommand]:
    """Decode an entry. The result holds no reference to `data`.

    Raises:
        UnknownEntry: The format or a command is unknown, or the data is malformed.

    """
    data = data if isinstance(data, bytes) else bytes(data)
    try:
        if data and data[0] == COMPACT_FORMAT:
            return _decode_compact(data)
        if data and data[0] == LIST_FORMAT:
            return _decode_list(data[1:])
    except IndexError as error:
        raise UnknownEntry(f"lock entry of {len(data)} bytes cannot be read: it is cut short") from error
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise UnknownEntry(f"lock entry of {len(data)} bytes cannot be read: {error}") from error
    found = f"format {data[0]}" if data else "no format"
    raise UnknownEntry(
        f"lock entry of {len(data)} bytes has {found}, this program reads formats {LIST_FORMAT} and {COMPACT_FORMAT}"
    )


def _encode_list(commands: list[LockCommand]) -> bytes:
    packed: list[object] = []
    for command in commands:
        if type(command) is ChangeOwner:
            packed.append(PackedChange(*command.fields()))
        elif type(command) is Revoke:
            change = PackedChange(*command.change.fields())
            packed.append(PackedRevoke(command.command_id, change, command.who, command.why))
        else:
            packed.append(command)
    return _encode(packed)


def _decode_list(data: bytes) -> list[LockCommand]:
    commands: list[LockCommand] = []
    for packed in _decode(data):
        if type(packed) is PackedChange:
            commands.append(ChangeOwner(*astuple(packed)))
        elif type(packed) is PackedRevoke:
            change = ChangeOwner(*astuple(packed.change))
            commands.append(Revoke(packed.command_id, change, packed.who, packed.why))
        else:
            commands.append(packed)
    return commands


# The next two loops call no function of ours, because that would slow the uncompiled node down.


def _encode_compact(commands: list[LockCommand]) -> bytes:
    out, wall_ms, label = BytesWriter(), 0, ""
    out.write(_HEADER_WITHOUT_LIST)
    listed: list[LockCommand] = []
    for command in commands:
        if type(command) is not ChangeOwner or (
            # No record has room for these fields.
            command.renewal != ANY_RENEWAL
            or command.by
            or (not command.owner and (command.lease or command.name or command.waited_ms != UNKNOWN_WAIT))
        ):
            out.append(_LISTED)
            listed.append(command)
            continue
        if command.wall_ms != wall_ms:
            wall_ms = command.wall_ms
            out.append(_TIME)
            write_i64_le(out, wall_ms)
        if command.owner:
            if command.name != label:
                label = command.name
                text = label.encode()
                out.append(_LABEL)
                write_u32_le(out, len(text))
                out.write(text)
            if command.expect:
                out.append(_HAND_OVER)
                write_u64_le(out, command.expect)
            else:
                out.append(_GRANT)
            write_u64_le(out, command.owner)
            write_i64_le(out, command.waited_ms)
            out.append(command.lease)
        else:
            out.append(_RELEASE)
            write_u64_le(out, command.expect)
        out.append(len(command.key))
        out.write(command.key)
    out.append(_END)
    if not listed:
        return out.getvalue()
    whole, packed = BytesWriter(), _encode_list(listed)
    whole.append(COMPACT_FORMAT)
    write_u32_le(whole, len(packed))
    whole.write(packed)
    whole.write(out.getvalue()[_HEADER_BYTES:])
    return whole.getvalue()


def _decode_compact(data: bytes) -> list[LockCommand]:
    """A slice can come out short, but the next read then raises IndexError, because `_END` must follow."""
    commands: list[LockCommand] = []
    at: i64 = _HEADER_BYTES + int(read_u32_le(data, 1))
    listed = _decode_list(data[_HEADER_BYTES:at]) if at > _HEADER_BYTES else []
    taken, wall_ms, label = 0, 0, ""
    while kind := data[at]:
        if kind == _RELEASE:
            expect: int = read_u64_le(data, at + 1)
            start = at + 10
            at = start + data[at + 9]
            commands.append(ChangeOwner(data[start:at], expect, 0, 0, wall_ms))
        elif kind <= _HAND_OVER:
            expect = 0
            if kind == _HAND_OVER:
                expect = read_u64_le(data, at + 1)
                at += 8
            owner: u64 = read_u64_le(data, at + 1)
            waited_ms: int = read_i64_le(data, at + 9)
            lease, start = data[at + 17], at + 19
            at = start + data[at + 18]
            commands.append(
                ChangeOwner(data[start:at], expect, owner, lease, wall_ms, label, ANY_RENEWAL, "", waited_ms)
            )
        elif kind == _TIME:
            wall_ms = read_i64_le(data, at + 1)
            at += 9
        elif kind == _LABEL:
            start = at + 5
            at = start + int(read_u32_le(data, at + 1))
            label = data[start:at].decode()
        elif kind == _LISTED:
            commands.append(listed[taken])
            taken += 1
            at += 1
        else:
            raise ValueError(f"the record at byte {at} has the unknown kind {kind}")
    if taken < len(listed) or at + 1 < len(data):
        raise ValueError("some of it belongs to no record")
    return commands


def change_size(key: bytes, label: str) -> int:
    """Return the `size_of` a `ChangeOwner` without `by`."""
    return _CHANGE_FIXED + len(key) + (len(label) if label.isascii() else len(label.encode()))


def size_of(command: LockCommand) -> int:
    """Return a cheap upper bound on the size of `command` in either format, for the proposal budget."""
    if type(command) is ChangeOwner:
        return change_size(command.key, command.name) + 5 * len(command.by)
    if type(command) is Extend:
        return _EXTEND_FIXED + len(command.key)
    if isinstance(command, Cancel):
        return _CANCEL_FIXED + INTEGER_BYTES_MAX * len(command.owners)
    if isinstance(command, Grant):
        slots = 6 + 3 * len(command.disabled) if isinstance(command, GrantPooled) else 0
        return _CHANGE_FIXED + sum(2 + len(key) for key in command.keys) + 4 * len(command.name) + slots
    assert isinstance(command, Revoke), f"not a lock command: {command!r}"
    texts = len(command.command_id) + len(command.who) + len(command.why)
    return _REVOKE_FIXED + 4 * texts + size_of(command.change)
