"""The frames that `+w`, `+r`, `+i` and `+c` announce."""

import json
from pathlib import Path

import pytest

from tests.support.frames import (
    TupleDecoder,
    as_tuple,
    decode_request,
    encode_granted_waited,
    encode_released,
)
from ticketing.protocol import fields, frames
from ticketing.protocol.decoder import ReplyDecoder
from ticketing.protocol.handshake import Banner, build_banner, parse_banner
from ticketing.protocol.inspection import HolderInfo, KeyInfo, format_state, parse_state
from ticketing.server.wire import grant_in

GOLDEN = json.loads(Path(__file__).with_name("golden_scheduling.json").read_text())
HEADER = frames.encode_w(1, 1, 1, [b""], 0, 0, 0)[:-1]


def decode(kind, data):
    """Return the frames and the problem, which must be the same in one chunk and byte by byte."""
    whole, bytewise = kind(), kind()
    found = whole.feed(data)
    assert [frame for byte in data for frame in bytewise.feed(bytes([byte]))] == found
    assert whole.problem == bytewise.problem
    return found, whole.problem


@pytest.mark.parametrize(
    "case",
    [case for section, cases in GOLDEN.items() if section.startswith("requests") for case in cases],
    ids=lambda case: case["name"],
)
def test_golden_request(case):
    head = case["wait"], case["lease"], int(case["owner"])
    rest = [key.encode() for key in case["keys"]], case["limit"], case["first_us"], case["now_us"]
    options = None
    if "holds" in case:
        stated = {name: case[name] for name in frames.Options._fields if name in case}
        options = frames.Options(**stated | {"holds": tuple(map(int, case["holds"]))})
    assert frames.encode_w(*head, *rest, options) == bytes.fromhex(case["hex"])
    (found,), _ = decode(TupleDecoder, bytes.fromhex(case["hex"]))
    assert found[:5] == (frames.W, *head, rest[0][0])
    request = decode_request(bytes.fromhex(case["hex"]))
    assert (list(request.keys), request.limit, request.first_us, request.now_us) == rest
    assert (None if request.options is None else frames.parse_options(request.options)) == options


@pytest.mark.parametrize("case", GOLDEN["replies"], ids=lambda case: case["name"])
def test_golden_reply(case):
    names = ("token", "owner", "slot", "waited_ms")
    encode = getattr(frames, f"encode_{case['name']}")
    data = bytes.fromhex(case["hex"])
    assert encode(*(int(case[name]) for name in names if name in case), b"s") == data
    ((op, token, owner, field, key),), _ = decode(ReplyDecoder, data)
    assert [token, owner, *frames.split_permit(field)] == [int(case.get(name, 0)) for name in names]
    assert (op, key) == (data[0], b"s")


def mask_of(slots):
    return sum(1 << slot for slot in slots)


@pytest.mark.parametrize("case", GOLDEN["replies_with_weights"], ids=lambda case: case["name"])
def test_golden_grant_of_several_permits(case):
    data, token, owner = bytes.fromhex(case["hex"]), int(case["token"]), int(case["owner"])
    assert frames.encode_permits(token, owner, mask_of(case["slots"]), case["waited_ms"], b"s") == data
    ((op, *ids, field, key),), _ = decode(ReplyDecoder, data)
    mask, waited_ms = frames.split_permit(field)
    assert (op, ids, waited_ms, key) == (frames.PERMITS, [token, owner], case["waited_ms"], b"s")
    assert list(fields.slots_in(mask)) == case["slots"]


@pytest.mark.parametrize("case", GOLDEN["bad_replies_with_weights"], ids=lambda case: case["name"])
def test_golden_malformed_grant_of_several_permits(case):
    assert decode(ReplyDecoder, bytes.fromhex(case["hex"])) == ([], "malformed")


@pytest.mark.parametrize("key", [b"k", b"k" * 128])
def test_largest_mask_fits_and_a_longer_one_is_malformed(key):
    every = (1 << fields.PERMITS_MAX) - 1
    (reply,), _ = decode(ReplyDecoder, frames.encode_permits(1, 2, every, 0, key))
    assert fields.slots_in(frames.split_permit(reply[3])[0]) == tuple(range(fields.PERMITS_MAX))
    assert decode(ReplyDecoder, frames.encode_permits(1, 2, every + 1, 0, key)) == ([], "malformed")


def test_grant_in_reads_every_kind_of_grant_and_nothing_else():
    grants = [
        frames.encode_granted(7, 32, b"s"),
        encode_granted_waited(7, 32, 32, b"s"),
        frames.encode_permit(7, 32, 32, 32, b"s"),
        frames.encode_permits(7, 32, 0b11, 32, b"s"),
    ]
    assert {frame[0]: grant_in(frame) for frame in grants} == dict.fromkeys(
        frames.GRANT_HEADERS, (7, 32, b"s")
    )
    assert grant_in(encode_released(7, b"s")) is None


@pytest.mark.parametrize("case", GOLDEN["replies_to_options"], ids=lambda case: case["name"])
def test_golden_conflict_with_its_limit(case):
    data, owner = bytes.fromhex(case["hex"]), int(case["owner"])
    assert frames.encode_conflict_limit(owner, case["limit"], b"s") == data
    assert decode(ReplyDecoder, data) == ([(frames.CONFLICT_LIMIT, 0, owner, case["limit"], b"s")], None)


@pytest.mark.parametrize(
    "text",
    [
        b"z",
        b"oo",
        b"h",
        b"h-1",
        b"c",
        b"c-2",
        b"h" + b"9" * 20,
        b"h1 " * 33,
        b"na\tb",
        b"na\rb",
        b"n" + b"x" * 257,
    ],
)
def test_unknown_options_leave_the_session_open(text):
    (request,), problem = decode(TupleDecoder, HEADER + b"a\r" + text + b"\n")
    assert (problem, request[4]) == (None, b"a")
    with pytest.raises(ValueError, match="unsupported option"):
        frames.parse_options(request[5]["options"])


@pytest.mark.parametrize("text", [b"", b"a ", b"a  b", b"a \xff", b"\ro", b"k" * 129, b"k " * 16 + b"k"])
def test_invalid_keys_are_refused(text):
    assert decode(TupleDecoder, HEADER + text + b"\n") == ([], "bad_key")


def test_largest_set_fits_and_nothing_longer_is_buffered():
    text = b" ".join([b"k" * 128] * 16) + b"\r" + b" " * 2_048
    assert len(decode(TupleDecoder, HEADER + text + b"\n")[0]) == 1
    assert decode(TupleDecoder, HEADER + text + b"k") == ([], "bad_frame")


@pytest.mark.parametrize(
    ("field", "flag"),
    [
        ("scheduling", b"+w"),
        ("readers", b"+r"),
        ("leaderless", b"+o"),
        ("inspection", b"+i"),
        ("weights", b"+c"),
    ],
)
@pytest.mark.parametrize("present", [False, True])
def test_banner_flags(field, flag, present):
    banner = Banner("n" * 16, extended=True, **{field: present})
    line = build_banner(banner)
    assert (flag in line) == present
    assert parse_banner(line[:-1]) == banner


@pytest.mark.parametrize(
    "case", GOLDEN["inspections"] + GOLDEN["inspections_with_weights"], ids=lambda case: case["name"]
)
def test_golden_inspection(case):
    ident, version, token = (int(case[name]) for name in ("id", "version", "token"))
    data = bytes.fromhex(case["hex"])
    assert frames.encode_inspect(ident, b"s", version, token) == data
    request = decode_request(data)
    assert decode(TupleDecoder, data) == ([as_tuple(request)], None)
    assert (request.op, request.ident, request.key) == (frames.INSPECT, ident, b"s")
    assert (request.version, request.token) == (version, token)


def holder_of(slots=(), **one):
    keys = tuple(map(str.encode, one["keys"]))
    return HolderInfo(**one | {"token": int(one["token"]), "keys": keys, "mask": mask_of(slots)})


@pytest.mark.parametrize(
    "case", GOLDEN["states"] + GOLDEN["states_with_weights"], ids=lambda case: case["name"]
)
def test_golden_state(case):
    holders = tuple(holder_of(**one) for one in case["holders"])
    counts = int(case["version"]), case["holder_count"], case["waiting"]
    info = KeyInfo(case["key"].encode(), *counts, case["blocked_by"].encode(), holders, case.get("in_use", 0))
    assert info.in_use == case.get("in_use", case["holder_count"])
    data = bytes.fromhex(case["hex"])
    assert frames.encode_state(int(case["id"]), format_state(info)) == data
    ((op, _, ident, _, text),), _ = decode(ReplyDecoder, data)
    assert (op, ident, parse_state(text)) == (frames.STATE, int(case["id"]), info)


def test_largest_state_fits_and_control_characters_cannot_add_fields():
    name = "\r\x1b" + "\ufffd" * 62  # invalid bytes of `H` grow to three each
    holder = HolderInfo(1 << 62, 1 << 44, 250_000, 250, 65_535, 65_534, name, "x" * 256, ())
    info = KeyInfo(b"k" * 128, 1 << 63, 65_535, 100_000, b"k" * 128, (holder,) * fields.HOLDERS_LISTED_MAX)
    ((*_, text),) = ReplyDecoder().feed(frames.encode_state(1, format_state(info)))
    assert parse_state(text).holders == (holder._replace(name="??" + name[2:]),) * fields.HOLDERS_LISTED_MAX


def test_state_lists_fewer_holders_if_their_weights_would_not_fit():
    holder = HolderInfo(1 << 61, 1 << 36, 250_000, 250, 10_000, 9_000, "\ufffd" * 64, "x" * 256, (), 150)
    info = KeyInfo(b"k" * 128, 1 << 63, 64, 0, b"", (holder,) * 64, 64 * 150)
    ((*_, text),) = ReplyDecoder().feed(frames.encode_state(1, format_state(info)))
    assert parse_state(text) == info._replace(holders=(holder,) * 63)


@pytest.mark.parametrize("text", [b"", b"k\r0\r0\r0", b"k\rx\r0\r0\r", b"k\r0\r1\r0\r\r7\r1\r1\r1"])
def test_malformed_state_is_a_value_error(text):
    with pytest.raises(ValueError, match=r"unpack|invalid literal"):
        parse_state(text)
