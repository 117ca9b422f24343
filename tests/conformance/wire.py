"""The server side of the client wire protocol, written from the specification.

It shares no code with the product, so that the product is not checked against itself.
"""

import base64
import hashlib
import re
import struct
from collections.abc import Iterable
from typing import NamedTuple

TOP_BIT = 1 << 63
AT_ONCE = (1 << 64) - 1
KEEP_ALIVE = b"\n"
ACQUIRE = "QW"
"""The opcodes with which a library may ask for a plain lock."""
ID_HEADERS = {"R": 9, "C": 9, "X": 11, "Q": 13, "W": 31, "I": 25}
"""Bytes before the key, the opcode included."""


class Frame(NamedTuple):
    """A decoded client frame."""

    opcode: str
    raw: bytes
    key: bytes = b""
    number: int = 0
    """The owner, or the token."""
    wait: int = 0
    lease: int = 0
    keys: tuple[bytes, ...] = ()
    limit: int = 0
    age_s: float = 0
    """How long the call behind a `W` has waited."""
    options: tuple[str, ...] | None = None
    """The words after a `W`'s carriage return, except its exact wait. None if it has no carriage return."""
    version: int = 0
    token: int = 0
    """The holder that an `I` asks about."""
    first_us: int = 0
    """When the call behind a `W` began, on the client's clock."""
    wait_ms: int = 0
    """The exact wait of a `W`, if it states one."""
    reads_weights: bool = False
    """Whether an `I` has the top bit in its token field."""


def frames(buffer: bytearray) -> list[Frame]:
    """Remove and return the buffer's complete frames. Raise ValueError for an unknown opcode."""
    found = []
    while buffer:
        opcode = chr(buffer[0])
        header = ID_HEADERS.get(opcode, 1)
        if opcode not in ID_HEADERS and opcode not in ("H", "F", "O", "Z", "\n"):
            raise ValueError(f"unknown client opcode {opcode!r}: {bytes(buffer[:40])!r}")
        end = 0 if opcode == "\n" else buffer.find(b"\n", header)
        if end < 0:
            break
        raw = bytes(buffer[: end + 1])
        del buffer[: end + 1]
        found.append(_frame(opcode, raw, raw[header:-1]))
    return found


def _frame(opcode: str, raw: bytes, text: bytes) -> Frame:
    if opcode == "Q":
        wait, lease, owner = struct.unpack_from(">HHQ", raw, 1)
        return Frame(opcode, raw, text, owner, wait, lease)
    if opcode == "W":
        wait, lease, owner, limit, first_us, now_us = struct.unpack_from(">HHQHQQ", raw, 1)
        text, separator, words = text.partition(b"\r")
        keys, age_s = tuple(text.split(b" ")), (now_us - first_us) / 1e6
        exact = re.search(rb"(?:^| )w(\d+)", re.split(rb"(?:^| )n", words)[0])  # A note may contain anything.
        options = tuple(words.replace(exact[0] if exact else b"", b"", 1).decode().split())
        frame = Frame(
            opcode, raw, keys[0], owner, wait, lease, keys, limit, age_s, options if separator else None
        )
        return frame._replace(first_us=first_us, wait_ms=int(exact[1]) if exact else 0)
    if opcode == "I":
        ident, version, token = struct.unpack_from(">QQQ", raw, 1)
        return Frame(
            opcode, raw, text, ident, version=version, token=token % TOP_BIT, reads_weights=token >= TOP_BIT
        )
    if opcode == "X":
        token, lease = struct.unpack_from(">QH", raw, 1)
        return Frame(opcode, raw, text, token, 0, lease)
    if opcode in "RC":
        return Frame(opcode, raw, text, struct.unpack_from(">Q", raw, 1)[0])
    return Frame(opcode, raw, text if opcode == "H" else b"")


def acquire(wait: int, lease: int, owner: int, key: bytes) -> bytes:
    """`Q` of a client."""
    return b"Q" + struct.pack(">HHQ", wait, lease, owner) + key + b"\n"


def numbered(opcode: str, number: int, key: bytes) -> bytes:
    """`R` and `C` of a client; `T`, `B`, `F`, `V`, `R`, `N`, `X`, `D` of a server."""
    return opcode.encode() + struct.pack(">Q", number) + key + b"\n"


def extend(token: int, lease: int, key: bytes) -> bytes:
    """`X` of a client."""
    return b"X" + struct.pack(">QH", token, lease) + key + b"\n"


def granted(token: int, owner: int, key: bytes) -> bytes:
    """`A` of a server."""
    return b"A" + struct.pack(">QQ", token, owner) + key + b"\n"


def granted_waited(token: int, owner: int, waited_ms: int, key: bytes) -> bytes:
    """`G` of a server."""
    return b"G" + struct.pack(">QQI", token, owner, waited_ms) + key + b"\n"


def permit(token: int, owner: int, slot: int, waited_ms: int, key: bytes) -> bytes:
    """`P` of a server."""
    return b"P" + struct.pack(">QQII", token, owner, slot, waited_ms) + key + b"\n"


def mask(slots: Iterable[int]) -> str:
    """A set of slots in `Y` and `S`."""
    return f"{sum(1 << slot for slot in slots):x}"


def permits(token: int, owner: int, slots: str, waited_ms: int, key: bytes) -> bytes:
    """`Y` of a server. `slots` is a `mask`."""
    return b"Y" + struct.pack(">QQI", token, owner, waited_ms) + key + b" " + slots.encode() + b"\n"


def conflict_limit(owner: int, limit: int, key: bytes) -> bytes:
    """`J` of a server."""
    return b"J" + struct.pack(">QH", owner, limit) + key + b"\n"


def holder(
    token: int, *, name="job host 7", note="", limit=0, slot: int | str = 0, lease=30, keys=""
) -> tuple[object, ...]:
    """The fields of one holder in `S`. A weighted holder's `slot` is `<lowest slot> <weight> <mask>`."""
    return token, 1500, 20_000, lease, limit, slot, name, note, keys


def state(
    ident: int, key: bytes, version: int, *holders: tuple[object, ...], waiting=0, blocked_by="", in_use=0
) -> bytes:
    """`S` of a server."""
    fields = [
        key.decode(),
        version,
        f"{len(holders)} {in_use}" if in_use else len(holders),
        waiting,
        blocked_by,
        *(each for one in holders for each in one),
    ]
    return numbered("S", ident, "\r".join(map(str, fields)).encode())


def explanation(ident: int, cause: str, key: str, number: int = 0, who: str = "", reason: str = "") -> bytes:
    """`Z` of a server."""
    return numbered("Z", ident, "\r".join((cause, key, str(number), who, reason)).encode())


def text(opcode: str, words: str) -> bytes:
    """`L`, `M`, `O` and `E` of a server."""
    return opcode.encode() + words.encode() + b"\n"


def digest(token: str, nonce: str) -> bytes:
    """A client's response to the nonce, newline included."""
    hashed = hashlib.sha256(token.encode() + nonce.encode()).digest()
    return base64.urlsafe_b64encode(hashed).rstrip(b"=") + b"\n"
