"""Peer link framing: a big-endian u32 length, one kind byte, and the payload.

After the handshake the dialler sends every kind of frame, and the acceptor at most the acknowledgements of appends.
"""

import struct
from enum import IntEnum
from typing import Final

HANDSHAKE_BYTES_MAX = 4 * 1024
"""The largest frame length before authentication."""

FRAME_BYTES_MAX = 4 * 1024 * 1024
"""The default largest frame length after authentication."""

PARTS_MAX = 256
"""Buffered chunks are joined at this count, because tiny chunks cost many times their size in memory."""

HEADER: Final = struct.Struct(">IB")
"""The combined length of kind and payload, then the kind."""

_HEADER_BYTES: Final = HEADER.size
_pack_header: Final = HEADER.pack
_unpack_header: Final = HEADER.unpack_from


class PeerKind(IntEnum):
    """The payload type of a frame. The numbers are a released format."""

    HANDSHAKE = 0
    """Invalid once the handshake has finished."""
    RAFT = 1
    FORMING = 2
    CLOCK = 3
    MEMBERSHIP = 4
    SNAPSHOT = 5
    LEAVE = 6
    RECOVERY = 7
    TOKENS = 8
    NODES = 9
    DISK = 12
    QUEUES = 13
    SAVING = 14
    COVER = 15
    MOVES = 16
    CERTIFICATE = 17
    HISTORY = 18
    CONTROLS = 19
    REVOKED = 20
    MARKER = 21
    ECHO = 22


def encode_frame(kind: int, payload: bytes = b"", rest: bytes = b"") -> bytes:
    """Return one frame. Its payload may come in two parts, so that the caller need not join them."""
    return _pack_header(1 + len(payload) + len(rest), kind) + payload + rest


class FrameDecoder:
    """Splits a byte stream into frames.

    Memory use is at most `limit` plus the current chunk, because an oversized frame is refused at its header. A
    payload is copied once, or twice if it arrives in many small chunks. After a failure the link must be closed.
    """

    __slots__ = ("_head", "_joined", "_kind", "_missing", "_parts", "failure", "limit")

    def __init__(self, limit: int = FRAME_BYTES_MAX) -> None:
        self.limit = limit
        """The largest accepted length field."""
        self.failure = ""
        """Why decoding stopped, for the log; empty until then."""
        self._head = b""
        self._kind = 0
        self._missing = 0
        self._parts: list[bytes | memoryview] = []
        self._joined: list[bytes] = []
        """Already joined chunks that precede `_parts`."""

    @property
    def partial(self) -> bool:
        """Whether an incomplete frame is buffered."""
        return bool(self._missing or self._head)

    def feed(self, data: bytes) -> list[tuple[int, bytes]]:
        """Return (kind, payload) for each frame that `data` completes."""
        frames: list[tuple[int, bytes]] = []
        if self.failure:
            return frames
        offset = 0
        size = len(data)
        if self._missing:
            if size < self._missing:
                self._keep(data)
                return frames
            offset = self._missing
            self._parts.append(memoryview(data)[:offset])
            frames.append((self._kind, b"".join((*self._joined, *self._parts))))
            self._joined.clear()
            self._parts.clear()
            self._missing = 0
        elif self._head:
            offset = HEADER.size - len(self._head)
            head = self._head + data[:offset]
            if len(head) < HEADER.size:
                self._head = head
                return frames
            self._head = b""
            offset = self._frame(head, 0, data, offset, frames)
        while size - offset >= _HEADER_BYTES and not self.failure:
            length, kind = _unpack_header(data, offset)
            end = offset + _HEADER_BYTES - 1 + length
            if 0 < length <= self.limit and end <= size:
                # Fast path: the whole frame is in this chunk.
                frames.append((kind, data[offset + _HEADER_BYTES : end]))
                offset = end
            else:
                offset = self._frame(data, offset, data, offset + _HEADER_BYTES, frames)
        if offset < size and not self.failure:
            self._head = data[offset:]
        return frames

    def _frame(
        self, head: bytes, head_at: int, data: bytes, offset: int, frames: list[tuple[int, bytes]]
    ) -> int:
        """Consume a frame with its header in `head` and its payload starting in `data`. Return the next offset."""
        length, kind = HEADER.unpack_from(head, head_at)
        if not 0 < length <= self.limit:
            self.failure = oversize(length, self.limit)
            return len(data)
        end: int = offset + length - 1
        if end <= len(data):
            frames.append((kind, data[offset:end]))
            return end
        self._kind = kind
        self._missing = length - 1
        if offset < len(data):
            self._keep(memoryview(data)[offset:])
        return len(data)

    def _keep(self, part: bytes | memoryview) -> None:
        self._parts.append(part)
        self._missing -= len(part)
        if len(self._parts) == PARTS_MAX:
            self._joined.append(b"".join(self._parts))
            self._parts.clear()


def oversize(length: int, limit: int) -> str:
    """Describe a length field outside 1..`limit`, for the log."""
    if length == 0:
        return "an empty frame"
    return f"a frame of {length} bytes exceeds the limit of {limit}"


_FOREIGN = (
    (
        b"TICKETING/",
        "the banner of a Ticketing client port: the address names a client port, not a peer port",
    ),
    (b"HTTP/", "an HTTP response"),
    (b"SSH-", "SSH"),
    (b"\x16\x03", "a TLS handshake: this end has no TLS on its peer port"),
    (b"\x15\x03", "a TLS alert: the other end has TLS on its peer port"),
)
_HTTP_METHODS = (
    b"GET ",
    b"POST ",
    b"PUT ",
    b"HEAD ",
    b"DELETE ",
    b"OPTIONS ",
    b"PATCH ",
    b"CONNECT ",
    b"PRI * ",
)


def describe_foreign(head: bytes) -> str:
    """Guess the protocol from a connection's first bytes. Return an empty string if it is not recognised."""
    for prefix, name in _FOREIGN:
        if head.startswith(prefix):
            return name
    if head.startswith(_HTTP_METHODS):
        return "an HTTP request"
    if len(head) >= 4 and all(0x20 <= byte < 0x7F or byte in b"\r\n\t" for byte in head[:16]):
        return "plain text"
    return ""
