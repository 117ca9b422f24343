"""The compact format of a log entry: its bytes, its agreement with format 1, its limits, and damaged input."""

import tracemalloc
from contextlib import suppress
from random import Random

import msgspec
import pytest

from tests.support.mutation import mutate
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.codec import (
    ENTRY_OVERHEAD_MAX,
    UnknownEntry,
    decode_commands,
    encode_commands,
    size_of,
)
from ticketing.server.locks.commands import Cancel, Extend, Grant, GrantPooled, LockCommand, Revoke
from ticketing.server.locks.table.table import LockTable

# Compiled code changes an integer's representation at 2**62, and takes some values as the sign of an error.
UNSIGNED = [0, 1, 239, 255, 256, *((1 << bits) + step for bits in (31, 32, 62, 63) for step in (-1, 0))]
UNSIGNED += [(1 << 64) - 113, (1 << 64) - 1]
SIGNED = [-1, -113, -(1 << 62), -(1 << 62) - 1, -(1 << 63), *(each for each in UNSIGNED if each < 1 << 63)]
TEXTS = ["", "a", "\0", "ключ\rnote\ntoken", "\U0001f3ab" * 200]
LIMITS = {
    "key": [b"", b"\0", b"\xff" * 134, b"k" * 255],
    "expect": UNSIGNED,
    "owner": UNSIGNED,
    "lease": [0, 1, 239, 250, 255],
    "wall_ms": SIGNED,
    "name": TEXTS,
    "renewal": SIGNED,
    "by": TEXTS,
    "waited_ms": SIGNED,
}
USUAL = {
    "release": {"key": b"k", "expect": 7, "wall_ms": 1_000},
    "grant": {"key": b"k", "expect": 0, "owner": 9, "lease": 60, "name": "me", "waited_ms": 0},
    "hand-over": {"key": b"k", "expect": 7, "owner": 9, "lease": 60, "name": "me", "waited_ms": 5},
}

GOLDEN_COMMANDS: list[LockCommand] = [
    ChangeOwner(b"a", 0, 1 << 63 | 1, 60, 1_000, "me", waited_ms=5),
    ChangeOwner(b"b", 7, wall_ms=1_000),
    Extend(b"k", 7, 9),
    ChangeOwner(b"cd", 8, 2, 250, 1_000, "me"),
    ChangeOwner(b"e", 9, renewal=2),
    ChangeOwner(b"f", 0, 3, 1, 1_001, "", waited_ms=0),
]
GOLDEN = bytes.fromhex(
    "02 15000000 92 9402c4016b0709 9a01c4016509000000a002a0ff"
    "04 e803000000000000"
    "05 02000000 6d65"
    "02 0100000000000080 0500000000000000 3c 01 61"
    "01 0700000000000000 01 62"
    "06"
    "03 0800000000000000 0200000000000000 ffffffffffffffff fa 02 6364"
    "06"
    "04 e903000000000000"
    "05 00000000"
    "02 0300000000000000 0000000000000000 01 01 66"
    "00"
)


def as_format_1(command: LockCommand) -> object:
    """Return what 2.0 gives to MessagePack for a command."""
    if isinstance(command, Revoke):
        return [4, command.command_id, as_format_1(command.change), command.who, command.why]
    if isinstance(command, ChangeOwner):
        return [1, *(getattr(command, field) for field in LIMITS)]
    return command


def check_both_formats(commands: list[LockCommand]) -> None:
    old = b"\x01" + msgspec.msgpack.encode([as_format_1(command) for command in commands])
    compact = encode_commands(commands, compact=True)
    assert encode_commands(commands) == old
    assert decode_commands(old) == decode_commands(compact) == commands
    assert encode_commands(decode_commands(memoryview(compact))) == old


def random_command(rng: Random) -> LockCommand:
    fields = dict(rng.choice(list(USUAL.values())))
    for field in rng.sample(list(LIMITS), rng.randrange(4)):
        fields[field] = rng.choice(LIMITS[field])
    change, owner = ChangeOwner(**fields), rng.getrandbits(64)
    others = [
        Revoke("id", change, "who", rng.choice(TEXTS)),
        Extend(change.key, change.expect, 250),
        Cancel((owner,)),
        Grant((b"x", b"y"), 0, owner, 30, 1_000, change.name),
        GrantPooled((b"x",), 8, owner, 30, 1_000, change.name, 0, 2, (1, 5)),
    ]
    return change if rng.random() < 0.8 else rng.choice(others)


def test_the_bytes_are_pinned() -> None:
    """Nodes of different versions share a log, so changing these bytes needs a new format number."""
    assert encode_commands(GOLDEN_COMMANDS, compact=True).hex() == GOLDEN.hex()
    assert decode_commands(GOLDEN) == GOLDEN_COMMANDS
    assert encode_commands([], compact=True).hex() == "020000000000"


@pytest.mark.parametrize("seed", range(4))
def test_random_entries_mean_the_same_as_in_format_1(seed: int) -> None:
    rng = Random(seed)
    for _ in range(100):
        commands = [random_command(rng) for _ in range(rng.randrange(12))]
        check_both_formats(commands)
        bound = ENTRY_OVERHEAD_MAX + sum(map(size_of, commands))
        assert len(encode_commands(commands, compact=True)) <= bound


@pytest.mark.parametrize("field", LIMITS)
@pytest.mark.parametrize("kind", USUAL)
def test_each_field_keeps_its_limits(kind: str, field: str) -> None:
    for value in LIMITS[field]:
        change = ChangeOwner(**USUAL[kind] | {field: value})
        assert getattr(change, field) == value
        check_both_formats([change, ChangeOwner(**USUAL[kind]), change])


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("key", b"k" * 256),
        ("lease", 256),
        ("lease", -1),
        *((field, value) for field in ("expect", "owner") for value in (-1, 1 << 64)),
        *((field, value) for field in ("wall_ms", "waited_ms") for value in (-(1 << 63) - 1, 1 << 63)),
    ],
)
def test_a_value_beyond_its_field_is_never_truncated(field: str, value: object) -> None:
    with pytest.raises((ValueError, OverflowError, TypeError)):
        encode_commands([ChangeOwner(**USUAL["hand-over"] | {field: value})], compact=True)


def test_a_table_and_its_checksum_do_not_depend_on_the_format() -> None:
    rng, owners = Random(1), UNSIGNED[1:]
    tables = leader, old, compact = [LockTable((1 << 62) - 1_000) for _ in range(3)]
    for number in range(300):
        key, owner = b"k%d" % rng.randrange(8), owners[number % len(owners)]
        held = leader.held.get(key)
        grant = ChangeOwner(key, held.token if held else 0, owner, 250, number, rng.choice(TEXTS))
        command = rng.choice([grant, grant, ChangeOwner(key, grant.expect), Extend(key, grant.expect, 9)])
        outcomes = leader.apply([command], 0)
        assert old.apply(decode_commands(encode_commands([command])), 0) == outcomes
        assert compact.apply(decode_commands(encode_commands([command], compact=True)), 0) == outcomes
        assert len({table.checksum() for table in tables}) == 1
        if command is grant:
            assert compact.held.find_owner(key, owner).owner == owner


def test_an_entry_that_is_cut_anywhere_is_refused() -> None:
    for end in range(len(GOLDEN)):
        with pytest.raises(UnknownEntry):
            decode_commands(GOLDEN[:end])


@pytest.mark.parametrize(
    "data",
    [
        pytest.param("02 00000000 07 00", id="unknown record"),
        pytest.param("02 00000000 00 00", id="bytes after the end"),
        pytest.param("02 00000000 06 00", id="no list"),
        pytest.param("02 08000000 91 9402c4016b0709 00", id="unused list"),
        pytest.param("02 ffffffff 90 00", id="list of 4 GiB"),
        pytest.param("02 05000000 ddffffffff 00", id="list of 4 billion commands"),
        pytest.param("02 00000000 05 ffffffff 00", id="label of 4 GiB"),
        pytest.param("02 00000000 05 01000000 ff 00", id="label that is not UTF-8"),
        pytest.param("02 08000000 91 9401c4016b00ff 06 00", id="negative owner"),
        pytest.param("01 91 9401c4016b00ff", id="negative owner in format 1"),
    ],
)
def test_a_malformed_entry_is_refused(data: str) -> None:
    with pytest.raises(UnknownEntry, match="cannot be read"):
        decode_commands(bytes.fromhex(data))


def test_damaged_entries_give_commands_or_the_error_in_bounded_memory() -> None:
    rng = Random(2)
    examples = [GOLDEN, encode_commands([ChangeOwner(**each) for each in USUAL.values()], compact=True)]
    examples += [encode_commands([random_command(rng) for _ in range(4)], compact=True) for _ in range(6)]
    damaged = [mutate(rng, examples) for _ in range(3_000)]
    decoded = 0
    tracemalloc.start()
    try:
        for data in damaged:
            commands = None
            with suppress(UnknownEntry):
                commands = decode_commands(data)
            if commands is not None:
                decoded += 1
                assert decode_commands(encode_commands(commands)) == commands
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert 0 < decoded < len(damaged)
    assert peak < 1 << 20
