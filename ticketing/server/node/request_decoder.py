"""The incremental decoder for the requests of an authenticated session. It keeps the rules of `protocol.decoder`.

It stands outside `protocol` because it is compiled, and the client library must import no compiled module.
"""

from typing import Final

from ticketing.protocol import frames
from ticketing.protocol.decoder import header_sizes, text_at
from ticketing.protocol.fields import (
    HELLO_BYTES_MAX,
    KEY_BYTES_MAX,
    LEASE_MAX,
    OPTIONS_BYTES_MAX,
    OWNER_TOP_BIT,
    SET_KEYS_MAX,
    is_utf8,
    key_problem,
)
from ticketing.protocol.frames import (
    ACQUIRE,
    BAD_FRAME,
    BAD_KEY,
    CANCEL,
    CARRIAGE_RETURN,
    EXTEND,
    HELLO,
    NEWLINE,
    RELEASE,
    SPACE,
    Q,
)

Request = tuple[int, int, int, int, bytes]
"""(opcode, wait, lease, owner or fencing token, key). Missing fields are 0, and the text of `H` is the key.

For `W` the last field holds the rest of the frame, which `frames.split_w` parses.
For `I` the fields are (opcode, version, fencing token, id, key).
"""

_ACQUIRE_SIZE: Final = frames.ACQUIRE_HEADER.size
_EXTEND_SIZE: Final = frames.EXTEND_HEADER.size
_W_SIZE: Final = _ACQUIRE_SIZE + frames.W_OPTIONS.size
_W_TEXT_MAX: Final = SET_KEYS_MAX * (KEY_BYTES_MAX + 1) + OPTIONS_BYTES_MAX
_ID_SIZE: Final = frames.ID_HEADER.size

# Header size by opcode, including the opcode, for frames that end with a key. All other bytes map to 0.
_REQUEST_SIZES: Final = header_sizes(
    {
        ACQUIRE: _ACQUIRE_SIZE,
        Q: _ACQUIRE_SIZE,
        RELEASE: _ID_SIZE,
        CANCEL: _ID_SIZE,
        EXTEND: _EXTEND_SIZE,
        frames.INSPECT: frames.INSPECT_HEADER.size,
    }
)

# Maximum text length by opcode, for frames whose text is not a single key.
_REQUEST_TEXTS = {
    HELLO: HELLO_BYTES_MAX,
    frames.W: _W_TEXT_MAX,
    frames.READS_QUEUE_FULL: 0,
    frames.MEMBERS: 0,
    frames.EXPLANATION: 0,
}
# Header size by opcode, for those of them that have more than the opcode.
_TEXT_HEADERS = {frames.W: _W_SIZE}

_unpack_acquire: Final = frames.ACQUIRE_HEADER.unpack_from
_unpack_extend: Final = frames.EXTEND_HEADER.unpack_from
_unpack_id: Final = frames.ID_HEADER.unpack_from


class RequestDecoder:
    """Decodes what a client sends after the handshake.

    An acquire's wait and lease are not checked here. The lock manager answers BUSY if they are out of range,
    whereas an error would close the session and fail its other requests. The text of `H` may be any bytes.
    """

    __slots__ = ("_tail", "detail", "has_legacy", "problem")

    def __init__(self) -> None:
        self._tail = b""
        self.problem: str | None = None
        """Set by invalid input, to `bad_frame` or `bad_key`."""
        self.detail = ""
        """A one-line, escaped description of the problem, for the log."""
        self.has_legacy = False
        """The last result of `feed` has an `A`."""

    @property
    def pending(self) -> int:
        """The number of buffered bytes of an incomplete frame."""
        return len(self._tail)

    def feed(self, data: bytes) -> list[Request]:
        """Return the requests that `data` completes, including those that precede an error."""
        requests: list[Request] = []
        self.has_legacy = False
        if self.problem is not None:
            return requests
        if self._tail:
            data = self._tail + data
            self._tail = b""
        position = 0
        size = len(data)
        while position < size:
            opcode = data[position]
            header = _REQUEST_SIZES[opcode]
            if header:
                start = position + header
                end = data.find(b"\n", start)
                if not start < end <= start + KEY_BYTES_MAX:
                    break
                key = data[start:end]
                if SPACE in key or CARRIAGE_RETURN in key or not (key.isascii() or is_utf8(key)):
                    break
                if header == _ACQUIRE_SIZE:
                    _, wait, lease, owner = _unpack_acquire(data, position)
                    requests.append((opcode, wait, lease, owner, key))
                    self.has_legacy |= opcode == ACQUIRE
                elif header == _ID_SIZE:
                    _, ident = _unpack_id(data, position)
                    if opcode == CANCEL and ident < OWNER_TOP_BIT:
                        break
                    requests.append((opcode, 0, 0, ident, key))
                elif opcode == EXTEND:
                    _, token, lease = _unpack_extend(data, position)
                    if not 0 < lease <= LEASE_MAX:
                        break
                    requests.append((opcode, 0, lease, token, key))
                else:
                    _, ident, version, token = frames.INSPECT_HEADER.unpack_from(data, position)
                    requests.append((opcode, version, token, ident, key))
                position = end + 1
            elif opcode == NEWLINE:
                position += 1
            else:
                end = _read_text_request(data, position, requests)
                if end < 0:
                    break
                position = end + 1
        if position < size:
            self._stop(data, position)
        return requests

    def _stop(self, data: bytes, position: int) -> None:
        """Buffer the frame at `position` if it is incomplete, or record why it is invalid."""
        opcode = data[position]
        error, line = text_at(data, position, _REQUEST_SIZES, _REQUEST_TEXTS, _TEXT_HEADERS)
        if error:
            self.problem, self.detail = BAD_FRAME, error
        elif line is None:
            self._tail = data[position:]
        elif opcode == CANCEL and data[position + 1] < OWNER_TOP_BIT >> 56:
            self.problem, self.detail = BAD_FRAME, "a cancel for an owner whose top bit is clear"
        elif opcode == EXTEND and not 0 < (lease := _unpack_extend(data, position)[2]) <= LEASE_MAX:
            self.problem, self.detail = BAD_FRAME, f"an extension with a lease of {lease} s"
        else:
            problem = _keys_problem(line) if opcode == frames.W else key_problem(line)
            assert problem is not None, (opcode, line)
            self.problem, self.detail = BAD_KEY, problem


def _read_text_request(data: bytes, position: int, requests: list[Request]) -> int:
    """Append a complete, valid `W` or introduction, and return the position of its newline. Otherwise return -1."""
    opcode = data[position]
    if opcode == frames.W:
        start = position + _W_SIZE
        end = data.find(b"\n", start, start + _W_TEXT_MAX + 1)
        if end < 0 or _keys_problem(data[start:end]) is not None:
            return -1
        _, wait, lease, owner = _unpack_acquire(data, position)
        requests.append((opcode, wait, lease, owner, data[position + _ACQUIRE_SIZE : end]))
        return end
    end = (
        data.find(b"\n", position, position + _REQUEST_TEXTS[opcode] + 2) if opcode in _REQUEST_TEXTS else -1
    )
    if end >= 0:
        requests.append((opcode, 0, 0, 0, data[position + 1 : end]))
    return end


def _keys_problem(text: bytes) -> str | None:
    if (options_at := text.find(b"\r")) >= 0:
        text = text[:options_at]
    if 0 < len(text) <= KEY_BYTES_MAX and text.isascii() and SPACE not in text:
        return None
    keys = text.split(b" ")
    if len(keys) > SET_KEYS_MAX:
        return f"the key set has {len(keys)} keys, more than {SET_KEYS_MAX}"
    return next(filter(None, map(key_problem, keys)), None)
