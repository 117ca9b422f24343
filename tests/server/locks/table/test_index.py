"""The partitioned index of held keys."""

import os
import subprocess
import sys

import pytest

from tests.server.locks.table.model import FIRST_TOKEN, filled
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Grant
from ticketing.server.locks.table.index import PARTS, SPLIT_ABOVE, HeldKeys

COUNT = 20_000


def test_keys_are_spread_evenly_over_the_parts() -> None:
    """The size of a part bounds the pause when its dict is resized."""
    table = filled(COUNT)
    keys = table.held
    sizes = [len(part) for part in keys._parts]
    assert (len(sizes), sum(sizes), len(keys)) == (PARTS, COUNT, COUNT)
    assert max(sizes) < 2 * COUNT / PARTS
    assert all(keys._parts[hash(key) >> (sys.hash_info.width - 8)][key] is keys[key] for key in keys)


@pytest.mark.parametrize("hand_over", [False, True])
def test_every_key_survives_the_split(hand_over: bool) -> None:
    table = filled(SPLIT_ABOVE - 3)
    keys = table.held
    (of_set,) = table.apply([Grant((b"a", b"b", b"c"), 0, 1, 9, 0, "")], 0)
    assert not keys._split
    key = b"key-000000" if hand_over else b"new"
    (token,) = table.apply([ChangeOwner(key, FIRST_TOKEN if hand_over else 0, 2, 9)], 0)
    assert keys._split
    assert (keys[key].token, keys[b"c"].token) == (token, of_set)
    assert set(table.apply([ChangeOwner(held.key, held.token) for held in keys.values()], 0)) == {0}
    assert not any(keys._parts)


def test_keys_of_one_part_differ_in_their_low_hash_bits() -> None:
    """A dict chooses slots by the low bits."""
    table = filled(COUNT)
    part = max(table.held._parts, key=len)
    assert len({hash(key) & 0xFF for key in part}) > len(part) / 2


@pytest.mark.costly
def test_iteration_order_does_not_depend_on_the_hash_seed() -> None:
    program = (
        "from tests.server.locks.table.model import filled\n"
        "from ticketing.server.locks.commands import ChangeOwner\n"
        "table = filled(500)\n"
        "thirds = [held for held in table.held.values() if held.token % 3 == 0]\n"
        "table.apply([ChangeOwner(held.key, held.token) for held in thirds], 0)\n"
        "print(list(table.held), [held.token for held in table.held.values()], table.checksum())\n"
    )
    said = {
        subprocess.run(
            [sys.executable, "-c", program],
            env=os.environ | {"PYTHONHASHSEED": seed},
            check=True,
            capture_output=True,
            text=True,
        ).stdout
        for seed in ("1", "2")
    }
    assert len(said) == 1
    assert said.pop().count("key-") == 334


def test_a_key_is_found_until_it_is_free() -> None:
    table = filled(3)
    keys: HeldKeys = table.held
    first = keys[b"key-000000"]
    assert keys.get(b"key-000000") is first
    assert b"key-000000" in keys
    table.apply([ChangeOwner(b"key-000000", first.token)], 0)
    assert keys.get(b"key-000000") is None
    assert b"key-000000" not in keys
    with pytest.raises(KeyError):
        keys[b"key-000000"]
    assert list(keys.items()) == [(held.key, held) for held in keys.values()]
    assert len(keys) == 2


def test_take_any_returns_every_key_once() -> None:
    table = filled(1_000)
    keys = table.held
    taken = []
    while (held := keys.take_any()) is not None:
        taken.append(held.token)
        assert len(keys) == 1_000 - len(taken)
    assert sorted(taken) == list(range(FIRST_TOKEN, FIRST_TOKEN + 1_000))
