"""The node's decoder and reply buffer agree with the struct-based encoders, up to the limits of every field.

`make test-compiled` repeats this on the compiled build, where an integer changes its form at 2**62.
"""

import random
import tracemalloc

import pytest

from tests.support.frames import (
    TupleDecoder,
    as_tuple,
    decode_request,
    encode_granted_waited,
    encode_released,
)
from ticketing.protocol import frames
from ticketing.protocol.fields import KEY_BYTES_MAX, LEASE_MAX, OWNER_TOP_BIT, SET_KEYS_MAX, key_problem
from ticketing.server.wire import ClientRequest, ReplyBuffer

NEWLINES = int.from_bytes(b"\n" * 8)
KEYS = [b"k", b"\x00", b"\t\x7f", "é€".encode(), b"k" * KEY_BYTES_MAX, "é".encode() * (KEY_BYTES_MAX // 2)]


def edges(bits: int) -> list[int]:
    """Return the numbers at which a field of this width, or a machine word inside it, ends or changes its sign."""
    near = {(1 << power) + step for power in (0, 8, 15, 16, 30, 31, 32, 62, 63, 64) for step in (-1, 0)}
    # A compiled function returns -113 or 239 to signal an error.
    return sorted({number % (1 << bits) for number in (*near, NEWLINES, -113, 239)})


def number(draw: random.Random, bits: int) -> int:
    return draw.choice(edges(bits)) if draw.random() < 0.6 else draw.getrandbits(bits)


def some_request(draw: random.Random) -> tuple[bytes, ClientRequest]:
    """Return a frame from the client's encoders, and what it means."""
    key, ident = draw.choice(KEYS), number(draw, 64)
    wait, lease, limit = (number(draw, 16) for _ in range(3))
    first, second = number(draw, 64), number(draw, 64)
    match op := draw.choice(b"AQRCXIHWWW"):
        case frames.ACQUIRE | frames.Q:
            encode = frames.encode_q if op == frames.Q else frames.encode_acquire
            return encode(wait, lease, ident, key), ClientRequest(op, key, ident, wait, lease)
        case frames.RELEASE:
            return frames.encode_release(ident, key), ClientRequest(op, key, ident)
        case frames.CANCEL:
            ident |= OWNER_TOP_BIT
            return frames.encode_cancel(ident, key), ClientRequest(op, key, ident)
        case frames.EXTEND:
            lease = draw.choice((1, 10, 239, LEASE_MAX))
            return frames.encode_extend(ident, lease, key), ClientRequest(op, key, ident, lease=lease)
        case frames.INSPECT:
            meaning = ClientRequest(op, key, ident, version=first, token=second)
            return frames.encode_inspect(ident, key, first, second), meaning
        case frames.HELLO:
            return frames.encode_hello(b"a \r\xff"), ClientRequest(op, b"a \r\xff")
    keys = (key, *draw.choices(KEYS, k=draw.choice((0, 0, 1, SET_KEYS_MAX - 1))))
    options, text = draw.choice(
        [
            (None, None),
            (frames.NO_OPTIONS, b""),
            (frames.Options(wait_ms=5, note="é \r"), "w5 né \r".encode()),
        ]
    )
    meaning = ClientRequest(
        op, key, ident, wait, lease, limit, first, second, text, keys if keys[1:] else None
    )
    return frames.encode_w(wait, lease, ident, keys, limit, first, second, options), meaning


def add_some_reply(draw: random.Random, buffer: ReplyBuffer) -> bytes:
    """Add a reply to the buffer, and return the bytes that the reference gives it."""
    token, owner, waited_ms, key = number(draw, 64), number(draw, 64), number(draw, 32), draw.choice(KEYS)
    kind = draw.randrange(4)
    if kind == 0:
        buffer.add_granted(token, owner, waited_ms, key)
        return encode_granted_waited(token, owner, waited_ms, key)
    if kind == 1:
        buffer.add_released(token, key)
        return encode_released(token, key)
    echoes = ("conflict", "unsupported", "denied", "timeout", "busy", "queue_full", "not_leading", "not_held")
    frame = draw.choice(
        [
            *(getattr(frames, f"encode_{name}")(owner, key) for name in (*echoes, "extended", "state")),
            frames.encode_granted(token, owner, key),
            frames.encode_permit(token, owner, 10, waited_ms, key),
            frames.encode_permits(token, owner, 0b1010, waited_ms, key),
            frames.encode_conflict_limit(owner, 10, key),
            frames.encode_explanation(owner, frames.Explanation(frames.Cause.PAUSED, key, 1, "a", "b\nc")),
            frames.encode_leader("host:5225"),
            frames.encode_members(["a:1", "b:2"]),
            frames.encode_members(),
            frames.KEEPALIVE,
        ]
    )
    buffer.add(frame)
    return frame


@pytest.mark.parametrize("seed", range(5))
def test_requests_decode_to_what_was_encoded_in_any_chunks(seed):
    draw = random.Random(seed)
    sent = [some_request(draw) for _ in range(300)]
    data, decoder, found = b"".join(frame for frame, _ in sent), TupleDecoder(), []
    while data:
        size = draw.choice((1, 7, 50, 2_000))
        found += decoder.feed(data[:size])
        data = data[size:]
    assert found == [as_tuple(meaning) for _, meaning in sent]
    assert (decoder.problem, decoder.pending) == (None, 0)


@pytest.mark.parametrize("seed", range(5))
def test_the_buffer_holds_the_bytes_of_the_reference_and_finds_each_frame(seed):
    draw, buffer = random.Random(seed), ReplyBuffer()
    for count in (0, 1, 200, 2, 30):
        expected = [add_some_reply(draw, buffer) for _ in range(count)]
        assert (buffer.data(), buffer.split()) == (b"".join(expected), expected)
        buffer.replace(expected[::2])
        assert buffer.split() == expected[::2]
        buffer.clear()


def test_each_field_of_a_request_keeps_its_limits():
    for wide, short in zip(edges(64), edges(16) * 3, strict=False):
        request = decode_request(frames.encode_w(short, short, wide, [b"k"], short, wide, wide))
        assert (request.wait, request.lease, request.limit) == (short,) * 3
        assert (request.ident, request.first_us, request.now_us) == (wide,) * 3
        request = decode_request(frames.encode_inspect(wide, b"k", wide, wide))
        assert (request.ident, request.version, request.token) == (wide,) * 3
        assert as_tuple(decode_request(frames.encode_q(short, short, wide, b"k")))[1:4] == (
            short,
            short,
            wide,
        )
        assert decode_request(frames.encode_release(wide, b"k")).ident == wide


def test_each_field_of_a_reply_keeps_its_limits():
    for wide, waited_ms in zip(edges(64), edges(32) * 2, strict=False):
        buffer = ReplyBuffer()
        buffer.add_granted(wide, wide, waited_ms, b"k")
        buffer.add_released(wide, b"k")
        assert buffer.data() == encode_granted_waited(wide, wide, waited_ms, b"k") + encode_released(
            wide, b"k"
        )


@pytest.mark.parametrize(
    "numbers", [(1 << 64, 1, 1), (1, 1 << 64, 1), (1, 1, 1 << 32), (-1, 1, 1), (1, -1, 1), (1, 1, -1)]
)
def test_a_number_that_does_not_fit_is_not_clipped(numbers):
    with pytest.raises((OverflowError, ValueError)):
        ReplyBuffer().add_granted(*numbers, b"k")


@pytest.mark.parametrize("options", [b"", b"\r", b"\rw5"])
def test_a_w_takes_exactly_the_valid_keys(options):
    header = frames.encode_w(1, 1, 1, [b""], 0, 0, 0)[:-1]
    single_bytes = [bytes([byte]) for byte in range(256) if byte not in b" \r\n"]
    for key in (b"", *KEYS, b"k" * (KEY_BYTES_MAX + 1), *single_bytes):
        decoder = TupleDecoder()
        found = decoder.feed(header + key + options + b"\n")
        problem = key_problem(key)
        assert ([each[4] for each in found], decoder.detail) == (([], problem) if problem else ([key], ""))


def test_an_emptied_buffer_returns_the_memory_of_a_burst():
    buffer, burst = ReplyBuffer(), frames.KEEPALIVE * 1_000_000
    tracemalloc.start()
    try:
        buffer.add(burst)
        full = tracemalloc.get_traced_memory()[0]
        buffer.clear()
        assert full - tracemalloc.get_traced_memory()[0] > 900_000
    finally:
        tracemalloc.stop()
