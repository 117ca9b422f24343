"""The node's side of an authenticated session: decodes its requests, and collects its replies in one buffer.

This stands outside `protocol` because it is compiled and needs `librt`, and the client library may load neither.
The compiler turns each function of `librt.strings` into a few machine instructions.
"""

from typing import Final, final

from librt.strings import BytesWriter, read_u16_be, read_u64_be, write_u32_be, write_u64_be

from ticketing.common.native import mypyc_attr
from ticketing.protocol import frames
from ticketing.protocol.decoder import header_sizes, reply_end, text_at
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
    INSPECT,
    NEWLINE,
    RELEASE,
    SPACE,
    Q,
    W,
)

_ACQUIRE_SIZE: Final = frames.ACQUIRE_HEADER.size
_W_SIZE: Final = _ACQUIRE_SIZE + frames.W_OPTIONS.size
_W_TEXT_MAX: Final = SET_KEYS_MAX * (KEY_BYTES_MAX + 1) + OPTIONS_BYTES_MAX
_ID_SIZE: Final = frames.ID_HEADER.size
_FIRST_BYTE_MIN: Final = OWNER_TOP_BIT >> 56
"""The first byte of an owner that can be cancelled is at least this."""

# Header size by opcode, including the opcode, for frames that end with a key. All other bytes map to 0.
_REQUEST_SIZES: Final = header_sizes(
    {
        ACQUIRE: _ACQUIRE_SIZE,
        Q: _ACQUIRE_SIZE,
        RELEASE: _ID_SIZE,
        CANCEL: _ID_SIZE,
        EXTEND: frames.EXTEND_HEADER.size,
        INSPECT: frames.INSPECT_HEADER.size,
    }
)

# Maximum text length by opcode, for frames whose text is not a single key.
_REQUEST_TEXTS: Final = {
    HELLO: HELLO_BYTES_MAX,
    W: _W_TEXT_MAX,
    frames.READS_QUEUE_FULL: 0,
    frames.MEMBERS: 0,
    frames.EXPLANATION: 0,
}
# Header size by opcode, for those of them that have more than the opcode.
_TEXT_HEADERS: Final = {W: _W_SIZE}

_REUSED_BYTES_MAX: Final = 256
"""A `BytesWriter` holds this much without a second allocation. It never shrinks, so a larger one is replaced."""

# Compiled code would look these methods up by name for each call.
_find: Final = bytes.find
_is_ascii: Final = bytes.isascii


@mypyc_attr(acyclic=True)
class ClientRequest:
    """One decoded frame. A field that the frame lacks is 0 or None."""

    def __init__(
        self,
        op: int,
        key: bytes,
        ident: int = 0,
        wait: int = 0,
        lease: int = 0,
        limit: int = 0,
        first_us: int = 0,
        now_us: int = 0,
        options: bytes | None = None,
        key_set: tuple[bytes, ...] | None = None,
        version: int = 0,
        token: int = 0,
    ) -> None:
        self.op = op
        self.key = key
        """The first key, which a reply echoes, or the text of `H`."""
        self.ident = ident
        """The owner of an acquire or cancel, the fencing token of `R` or `X`, or the id of `I`."""
        self.wait = wait
        self.lease = lease
        self.limit = limit
        self.first_us = first_us
        self.now_us = now_us
        self.options = options
        """The text for `frames.parse_options`."""
        self.key_set = key_set
        """All keys of a `W` that has several."""
        self.version = version
        self.token = token
        """`version` and `token` belong to `I`."""

    @property
    def keys(self) -> tuple[bytes, ...]:
        """Every key that the request names."""
        return (self.key,) if self.key_set is None else self.key_set


@final
class RequestDecoder:
    """Decodes what a client sends after the handshake. It keeps the rules of `protocol.decoder`.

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

    def feed(self, data: bytes) -> list[ClientRequest]:
        """Return the requests that `data` completes, including those that precede an error."""
        requests: list[ClientRequest] = []
        self.has_legacy = False
        if self.problem is not None:
            return requests
        if len(self._tail) > 0:
            data = self._tail + data
            self._tail = b""
        position = 0
        size = len(data)
        while position < size:
            opcode = data[position]
            if opcode == W:
                end = _read_w(data, position, requests)
            elif _REQUEST_SIZES[opcode]:
                end = _read_keyed(data, position, requests)
                if opcode == ACQUIRE and end >= 0:
                    self.has_legacy = True
            elif opcode == NEWLINE:
                end = position
            else:
                end = _read_introduction(data, position, requests)
            if end < 0:
                self._stop(data, position)
                break
            position = end + 1
        return requests

    def _stop(self, data: bytes, position: int) -> None:
        """Buffer the frame at `position` if it is incomplete, or record why it is invalid."""
        opcode = data[position]
        error, line = text_at(data, position, _REQUEST_SIZES, _REQUEST_TEXTS, _TEXT_HEADERS)
        if error:
            self.problem, self.detail = BAD_FRAME, error
        elif line is None:
            self._tail = data[position:]
        elif opcode == CANCEL and data[position + 1] < _FIRST_BYTE_MIN:
            self.problem, self.detail = BAD_FRAME, "a cancel for an owner whose top bit is clear"
        elif opcode == EXTEND and not 0 < (lease := read_u16_be(data, position + _ID_SIZE)) <= LEASE_MAX:
            self.problem, self.detail = BAD_FRAME, f"an extension with a lease of {lease} s"
        else:
            problem = _keys_problem(line.partition(b"\r")[0]) if opcode == W else key_problem(line)
            assert problem is not None, (opcode, line)
            self.problem, self.detail = BAD_KEY, problem


# Each of the three readers appends a complete, valid request, and returns the position of its newline. Otherwise it
# returns -1. The offsets are those of the headers in `frames`.


def _read_w(data: bytes, position: int, requests: list[ClientRequest]) -> int:
    start = position + _W_SIZE
    end = _find(data, NEWLINE, start)
    if not start < end <= start + _W_TEXT_MAX:
        return -1
    key = data[start:end]
    options: bytes | None = None
    key_set: tuple[bytes, ...] | None = None
    if CARRIAGE_RETURN in key:
        mark = _find(key, CARRIAGE_RETURN)
        key, options = key[:mark], key[mark + 1 :]
    if not 0 < len(key) <= KEY_BYTES_MAX or SPACE in key or not _is_ascii(key):
        if _keys_problem(key) is not None:
            return -1
        if SPACE in key:
            key_set = tuple(key.split(b" "))
            key = key_set[0]
    wait, lease = read_u16_be(data, position + 1), read_u16_be(data, position + 3)
    owner, limit = read_u64_be(data, position + 5), read_u16_be(data, position + 13)
    first_us, now_us = read_u64_be(data, position + 15), read_u64_be(data, position + 23)
    requests.append(ClientRequest(W, key, owner, wait, lease, limit, first_us, now_us, options, key_set))
    return end


def _read_keyed(data: bytes, position: int, requests: list[ClientRequest]) -> int:
    opcode = data[position]
    header = _REQUEST_SIZES[opcode]
    start = position + header
    end = _find(data, NEWLINE, start)
    if not start < end <= start + KEY_BYTES_MAX:
        return -1
    key = data[start:end]
    if SPACE in key or CARRIAGE_RETURN in key or not (_is_ascii(key) or is_utf8(key)):
        return -1
    if header == _ACQUIRE_SIZE:
        wait, lease = read_u16_be(data, position + 1), read_u16_be(data, position + 3)
        requests.append(ClientRequest(opcode, key, read_u64_be(data, position + 5), wait, lease))
        return end
    request = ClientRequest(opcode, key, read_u64_be(data, position + 1))
    if opcode != RELEASE:
        if opcode == EXTEND:
            request.lease = read_u16_be(data, position + _ID_SIZE)
            if not 0 < request.lease <= LEASE_MAX:
                return -1
        elif opcode == INSPECT:
            request.version, request.token = read_u64_be(data, position + 9), read_u64_be(data, position + 17)
        elif data[position + 1] < _FIRST_BYTE_MIN:
            return -1
    requests.append(request)
    return end


def _read_introduction(data: bytes, position: int, requests: list[ClientRequest]) -> int:
    opcode = data[position]
    if opcode not in _REQUEST_TEXTS:
        return -1
    end = data.find(b"\n", position, position + _REQUEST_TEXTS[opcode] + 2)
    if end >= 0:
        requests.append(ClientRequest(opcode, data[position + 1 : end]))
    return end


def _keys_problem(text: bytes) -> str | None:
    keys = text.split(b" ")
    if len(keys) > SET_KEYS_MAX:
        return f"the key set has {len(keys)} keys, more than {SET_KEYS_MAX}"
    return next(filter(None, map(key_problem, keys)), None)


@final
class ReplyBuffer:
    """The unsent replies of one session. Invariant: it holds only whole frames.

    The two replies of every acquire and release are encoded in place. Their numbers must fit their fields.
    """

    __slots__ = ("_writer",)

    def __init__(self) -> None:
        self._writer = BytesWriter()

    def add(self, encoded: bytes) -> None:
        """Append whole frames that an encoder of `frames` has made."""
        self._writer.write(encoded)

    def add_granted(self, token: int, owner: int, waited_ms: int, key: bytes) -> None:
        """Append `G`. `waited_ms` is the leader's time from reading the request to proposing its grant."""
        writer = self._writer
        writer.append(frames.GRANTED_WAITED)
        write_u64_be(writer, token)
        write_u64_be(writer, owner)
        write_u32_be(writer, waited_ms)
        writer.write(key)
        writer.append(NEWLINE)

    def add_released(self, ident: int, key: bytes) -> None:
        """Append `R`. `ident` echoes the fencing token of a release or the owner of a cancel."""
        writer = self._writer
        writer.append(frames.RELEASED)
        write_u64_be(writer, ident)
        writer.write(key)
        writer.append(NEWLINE)

    def data(self) -> bytes:
        """Return the bytes to send, and keep them."""
        return self._writer.getvalue()

    def clear(self) -> None:
        """Drop all frames."""
        if len(self._writer) >= _REUSED_BYTES_MAX:
            self._writer = BytesWriter()
        else:
            self._writer.truncate(0)

    def split(self) -> list[bytes]:
        """Return each frame. Finding them when they are needed saves a record per grant, which could go stale."""
        data, start = self.data(), 0
        found = []
        while start < len(data):
            end = reply_end(data, start)
            found.append(data[start:end])
            start = end
        return found

    def replace(self, replies: list[bytes]) -> None:
        """Keep these frames instead of the present ones."""
        self.clear()
        self.add(b"".join(replies))


def grant_in(frame: bytes) -> tuple[int, int, bytes] | None:
    """Return (fencing token, owner, key) of one encoded reply, or None if it is no grant."""
    header = frames.GRANT_HEADERS.get(frame[0])
    if header is None:
        return None
    token, owner = header.unpack_from(frame)[1:3]
    return token, owner, frame[header.size : -1].partition(b" ")[0]
