"""Encodes lock commands as a log entry: one format byte followed by one MessagePack list."""

from typing import Final

import msgspec

from ticketing.server.locks.commands import (
    FORMAT,
    Cancel,
    ChangeOwner,
    Extend,
    Grant,
    GrantPooled,
    LockCommand,
    Revoke,
)

INTEGER_BYTES_MAX = 9
ENTRY_OVERHEAD_MAX = 64
"""An upper bound on an entry's size beyond the sum of `size_of` over its commands."""

_FORMAT_BYTE = bytes((FORMAT,))
_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(list[LockCommand])

# Encoded sizes without keys, texts and owners: array header and tag 2, `bin8` header 2, integer at most 9, lease 3,
# text header 5. A label's header takes at most 3, which leaves room for an empty `by`.
_CHANGE_FIXED: Final = 2 + 2 + 9 + 9 + 3 + 9 + 5 + 9 + 9
_EXTEND_FIXED = 2 + 2 + 9 + 3
_CANCEL_FIXED = 2 + 5
_REVOKE_FIXED = 2 + 5 + 5 + 5 + _CHANGE_FIXED


class UnknownEntry(Exception):  # noqa: N818
    """A log entry cannot be decoded. The node must stop, because skipping it would make the replicas diverge."""


def encode_commands(commands: list[LockCommand]) -> bytes:
    """Return the data of an entry that applies `commands` in order."""
    return _FORMAT_BYTE + _encoder.encode(commands)


def decode_commands(data: memoryview | bytes) -> list[LockCommand]:
    """Decode an entry. The result holds no reference to `data`.

    Raises:
        UnknownEntry: The format or a command is unknown, or the data is malformed.

    """
    if not len(data) or data[0] != FORMAT:
        found = f"format {data[0]}" if len(data) else "no format"
        raise UnknownEntry(f"lock entry of {len(data)} bytes has {found}, this program reads format {FORMAT}")
    try:
        return _decoder.decode(memoryview(data)[1:])
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise UnknownEntry(f"lock entry of {len(data)} bytes cannot be read: {error}") from error


def change_size(key: bytes, label: str) -> int:
    """Return the `size_of` a `ChangeOwner` without `by`. Compiled code is slow to read a command's fields."""
    return _CHANGE_FIXED + len(key) + (len(label) if label.isascii() else len(label.encode()))


def size_of(command: LockCommand) -> int:
    """Return a cheap upper bound on the encoded size of `command`, for the proposal budget."""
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
    return _REVOKE_FIXED + 4 * (texts + len(command.change.name)) + len(command.change.key)
