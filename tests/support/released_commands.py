"""Lock commands as nodes up to 1.1 define them. Those nodes skip the fields that were appended since."""

import msgspec

from ticketing.server.locks import codec
from ticketing.server.locks.commands import Cancel, Extend, LockCommand


class ChangeOwner(msgspec.Struct, array_like=True, tag=1):
    key: bytes
    expect: int
    owner: int
    lease: int
    wall_ms: int
    name: str
    renewal: int


class Revoke(msgspec.Struct, array_like=True, tag=4):
    command_id: str
    change: ChangeOwner
    who: str
    why: str


class Grant(msgspec.Struct, array_like=True, tag=5):
    keys: tuple[bytes, ...]
    limit: int
    owner: int
    lease: int
    wall_ms: int
    name: str


class GrantAnyLimit(Grant, array_like=True, tag=6):
    pass


_decoder = msgspec.msgpack.Decoder(list[ChangeOwner | Extend | Cancel | Revoke | Grant | GrantAnyLimit])


def encode_as_released(commands: list[LockCommand]) -> bytes:
    """Encode an entry with today's code, and return what a released node reads of it."""
    data = codec.encode_commands(commands)
    return data[:1] + msgspec.msgpack.encode(_decoder.decode(data[1:]))
