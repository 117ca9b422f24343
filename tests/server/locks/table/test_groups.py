"""Key sets and permits in the table and its snapshots."""

import msgspec
import pytest

from tests.server.locks.table.snapshots import load, read_all
from tests.support.released_commands import encode_as_released
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Grant, GrantAnyLimit
from ticketing.server.locks.table.restore import BadSnapshot, SnapshotLoader
from ticketing.server.locks.table.snapshot_header import SnapshotHeader
from ticketing.server.locks.table.table import NO_EFFECT, LockTable


def grant(keys, limit=0):
    return Grant(tuple(keys.split()), limit, 7, 30, 0, "")


@pytest.fixture
def table():
    made = LockTable(1)
    assert made.apply([grant(b"b a"), *[grant(b"s", 3)] * 3], 0) == [1, 2, 3, 4]
    return made


@pytest.mark.parametrize(
    "command",
    [
        grant(b"c a"),
        grant(b"c s"),
        grant(b"s", 3),
        grant(b"s", 4),
        grant(b"a", 2),
        ChangeOwner(b"s", 0, 7, 30),
        ChangeOwner(b"a", 0, 7, 30),
        ChangeOwner(b"a", 1),
        ChangeOwner(b"b", 1, 7, 30),
    ],
)
def test_overlapping_or_partial_command_has_no_effect(table, command):
    before = table.checksum()
    assert table.apply([command], 0) == [NO_EFFECT]
    assert table.checksum() == before


def test_restored_table_assigns_the_same_slots(table):
    table.apply([ChangeOwner(b"s 2", 4), ChangeOwner(b"s 0", 2)], 0)
    reader = table.begin_snapshot()
    for each in (table, load(reader, read_all(reader))):
        tokens = each.apply([grant(b"s", 3)] * 2, 0)
        assert [each.held.find(b"s", token).slot for token in tokens] == [0, 2]


def test_snapshot_keeps_groups_that_end_while_it_is_read(table):
    before, reader = table.checksum(), table.begin_snapshot()
    table.apply([ChangeOwner(held.key, held.token) for held in table.held.values()], 0)
    assert load(reader, read_all(reader)).checksum() == before


def test_formats_are_pinned(table):
    assert encode_as_released([grant(b"b a")]).hex() == "0191970592c40162c4016100071e00a0"
    assert [record[0] for record in table.begin_snapshot().next_records(3)] == [
        b"b a\n0\n0",
        b"s\n3\n0",
        b"s\n3\n1",
    ]


@pytest.mark.parametrize(
    "keys",
    [
        [b"a\n"],
        [b"a\nx\n0"],
        [b"a a\n0\n0"],
        [b"s\n2\n2"],
        [b"s\n2\n0"] * 2,
        [b"s\n1\n0", b"s\n3\n1"],
        [b"s\n2\n0", b"s\n65535\n1"],
        [b"s\n65535\n0", b"s"],
        [b"s\n2\n0", b"s"],
        [b"a", b"b a\n0\n0"],
    ],
)
def test_invalid_group_in_a_snapshot_is_refused(keys):
    loader = SnapshotLoader(SnapshotHeader(2, 9, len(keys), b"", ()), 0, 0)
    with pytest.raises(BadSnapshot):
        loader.feed(msgspec.msgpack.encode([(key, n, 0, 7, "", 30, 0, 0) for n, key in enumerate(keys, 1)]))


def test_page_lists_every_key_of_a_set_and_every_permit(table):
    page = table.page(b"", b"", 10)
    assert page.step()
    assert page.keys == [b"a", b"b", b"s 0", b"s 1", b"s 2"]
    assert [held.token for held in page.result] == [1, 1, 2, 3, 4]


@pytest.mark.parametrize(("kind", "outcome"), [(Grant, NO_EFFECT), (GrantAnyLimit, 5)])
def test_only_the_newer_command_mixes_limits(table, kind, outcome):
    """Older nodes ignore such a `Grant`, so applying it would make the tables diverge."""
    table.apply([ChangeOwner(b"s 2", 4)], 0)
    assert table.apply([kind((b"s",), 4, 7, 30, 0, "")], 0) == [outcome]


def test_slot_that_was_handed_over_is_not_granted_again(table):
    table.apply([ChangeOwner(b"s 0", 2, 8, 30), ChangeOwner(b"s 2", 4)], 0)
    (token,) = table.apply([grant(b"s", 3)], 0)
    assert table.held.find(b"s", token).slot == 2
