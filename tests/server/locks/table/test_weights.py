"""Weighted grants in the table, its log entries and its snapshots."""

from random import Random

import msgspec
import pytest

from tests.server.locks.table.snapshots import load, read_all
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.codec import decode_commands, encode_commands, size_of
from ticketing.server.locks.commands import GrantAnyLimit, GrantWeighted
from ticketing.server.locks.table.restore import BadSnapshot, SnapshotLoader
from ticketing.server.locks.table.snapshot_header import SNAPSHOT_FORMAT, WEIGHTED_FORMAT, SnapshotHeader
from ticketing.server.locks.table.table import NO_EFFECT, LockTable


def grant(weight, limit=8):
    fields = (b"s",), limit, 7, 30, 0, "", 5
    return GrantWeighted(*fields, weight) if weight > 1 else GrantAnyLimit(*fields)


def restored(*keys):
    loader = SnapshotLoader(SnapshotHeader(WEIGHTED_FORMAT, 9, len(keys), b"", ()), 0, 0)
    loader.feed(msgspec.msgpack.encode([(key, n, 0, 7, "", 30, 0, 0) for n, key in enumerate(keys, 1)]))
    return loader.finish()


@pytest.mark.parametrize("limit", [5, 200])
def test_slots_agree_with_a_model_also_after_a_snapshot(limit):
    draw, table = Random(limit), LockTable(1)
    model: dict[int, tuple[int, ...]] = {}
    for _ in range(300):
        free = sorted(set(range(limit)).difference(*model.values()))
        if model and draw.random() < 0.45:
            held = table.held.find(b"s", draw.choice(list(model)))
            slots = model.pop(held.token)
            if token := table.apply([ChangeOwner(held.key, held.token, draw.choice((0, 0, 8)), 30)], 0)[0]:
                model[token] = slots
        else:
            weight = draw.choice((1, 2, draw.randint(1, limit // 4 + 2)))
            (token,) = table.apply([grant(weight, limit)], 0)
            assert (token == NO_EFFECT) == (weight > len(free))
            if token != NO_EFFECT:
                model[token] = tuple(free[:weight])
        if draw.random() < 0.1:
            reader = table.begin_snapshot()
            table = load(reader, read_all(reader))
        assert {held.token: held.slots for held in table.held.values()} == model
        weights = [len(slots) for slots in model.values()]
        assert (table.held.permits_in_use, table.held.weighted) == (
            sum(weights),
            len(weights) - weights.count(1),
        )


def test_formats_are_pinned():
    entry = encode_commands([grant(3)])
    assert entry.hex() == "0191990791c4017308071e00a00503"
    assert decode_commands(entry) == [grant(3)]
    assert len(entry) <= 2 + size_of(grant(3))
    table = LockTable(1)
    table.apply([grant(1), grant(4)], 0)
    assert [record[0] for record in table.begin_snapshot().next_records(2)] == [b"s\n8\n0", b"s\n8\n1\n1e"]


def test_a_snapshot_has_the_new_format_only_if_it_holds_a_weighted_grant():
    table = LockTable(1)
    table.apply([grant(1), grant(2)], 0)
    before, reader = table.checksum(), table.begin_snapshot()
    table.apply([ChangeOwner(b"s 1", 2)], 0)
    assert (reader.header().format, table.begin_snapshot().header().format) == (
        WEIGHTED_FORMAT,
        SNAPSHOT_FORMAT,
    )
    assert load(reader, read_all(reader)).checksum() == before


def test_the_checksum_covers_the_mask():
    assert restored(b"s\n8\n0\n3").checksum() != restored(b"s\n8\n0\n5").checksum()


@pytest.mark.parametrize(
    "keys",
    [
        [b"s\n8\n0\n"],
        [b"s\n8\n0\n0"],
        [b"s\n8\n0\n1"],
        [b"s\n8\n0\n-3"],
        [b"s\n8\n0\n6"],
        [b"s\n8\n0\n101"],
        [b"s\n8\n0\n3\n3"],
        [b"s\n0\n0\n3"],
        [b"s\n65535\n0\n3"],
        [b"s\n8\n0\n5", b"s\n8\n2"],
        [b"s\n8\n2", b"s\n8\n0\n5"],
        [b"s\n3\n0\n3", b"s\n8\n2\nc"],
    ],
)
def test_an_invalid_or_overlapping_mask_in_a_snapshot_is_refused(keys):
    with pytest.raises(BadSnapshot):
        restored(*keys)
