import gc
import sys

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.server.locks.table.model import (
    AIMED_MOVES,
    FIRST_TOKEN,
    MOVES,
    Move,
    TableModel,
    check_orders,
    filled,
    in_token_order,
)
from tests.server.locks.table.snapshots import RECEIPT_NS, load, read_all
from ticketing.common.units import SECOND
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Cancel, Extend
from ticketing.server.locks.table.checksum import TableChecksum
from ticketing.server.locks.table.restore import BadSnapshot, SnapshotLoader
from ticketing.server.locks.table.snapshot_header import SnapshotHeader
from ticketing.server.locks.table.table import LockTable


class Reading:
    """A snapshot in progress, and the table's state when it began."""

    def __init__(self, table: LockTable, clock_ns: int) -> None:
        self.checksum = table.checksum()
        self.clock_ns = clock_ns
        self.stamps = {held.token: held.stamp_ns for held in table.held.values()}
        self.reader = table.begin_snapshot()
        self.checksummer = TableChecksum(table.begin_snapshot())
        self.sliced_checksum: int | None = None
        self.slices: list[bytes] = []
        self.done = False

    def advance(self, max_records: int) -> None:
        data = b"" if self.done else self.reader.next_slice(max_records)
        self.done = not data
        if data:
            self.slices.append(data)
        if self.sliced_checksum is None:
            self.sliced_checksum = self.checksummer.step(max_records)

    def check(self) -> LockTable:
        while not self.done or self.sliced_checksum is None:
            self.advance(2)
        assert self.sliced_checksum == self.checksum, "the sliced checksum must equal the direct one"
        loaded = load(self.reader, self.slices, self.clock_ns)
        assert loaded.checksum() == self.checksum
        check_orders(loaded)
        for held in loaded.held.values():
            age_ns = self.clock_ns - self.stamps[held.token]
            assert held.stamp_ns == RECEIPT_NS - age_ns * 998 // 1000
        return loaded


STEPS = st.lists(
    st.one_of(AIMED_MOVES, AIMED_MOVES, MOVES, st.sampled_from(["begin", "slice 1", "slice 1", "slice 2"])),
    min_size=15,
    max_size=50,
)


@pytest.mark.costly
@given(st.lists(AIMED_MOVES, min_size=8, max_size=20), STEPS)
@settings(max_examples=150, deadline=None)
def test_snapshot_is_consistent_under_concurrent_applies(
    before: list[Move], meanwhile: list[Move | str]
) -> None:
    table, model = LockTable(FIRST_TOKEN), TableModel()
    readings: list[Reading] = []
    now_ns = 0
    for step in [*before, "begin", *meanwhile]:
        if isinstance(step, Move):
            now_ns += step.passing_ns
            command = model.command(step)
            model.apply(command)
            table.apply([command], now_ns)
        elif step == "begin":
            readings.append(Reading(table, now_ns))
        else:
            for reading in readings:
                reading.advance(int(step[-1]))
    for reading in readings:
        reading.check()
    assert not table.held.cursors


@pytest.mark.costly
@given(st.lists(AIMED_MOVES, min_size=8, max_size=30), st.lists(MOVES, max_size=30))
@settings(max_examples=60, deadline=None)
def test_restored_table_behaves_like_the_original(before: list[Move], after: list[Move]) -> None:
    table, model = LockTable(FIRST_TOKEN), TableModel()
    now_ns = 0
    for move in before:
        now_ns += move.passing_ns
        command = model.command(move)
        model.apply(command)
        table.apply([command], now_ns)
    loaded = Reading(table, now_ns).check()
    for move in after:
        now_ns += move.passing_ns
        command = model.command(move)
        outcome = model.apply(command)
        assert table.apply([command], now_ns) == loaded.apply([command], RECEIPT_NS + now_ns) == [outcome]
        check_orders(loaded)
    assert loaded.checksum() == table.checksum()


def test_an_empty_table_has_a_header_and_no_slice() -> None:
    table = LockTable(FIRST_TOKEN)
    reader = table.begin_snapshot()
    assert reader.next_slice(10) == b""
    assert load(reader, []).checksum() == table.checksum()


def test_slices_hold_at_most_what_was_asked_for() -> None:
    table = filled(10)
    slices = read_all(table.begin_snapshot(), 4)
    assert [len(msgspec.msgpack.decode(data)) for data in slices] == [4, 4, 2]


def test_closed_reader_returns_nothing_and_keeps_nothing() -> None:
    table = filled(10)
    reader = table.begin_snapshot()
    reader.next_slice(3)
    table.apply([ChangeOwner(b"key-000005", FIRST_TOKEN + 5)], 0)
    reader.close()
    reader.close()
    assert not table.held.cursors
    assert reader.next_slice(3) == b""


def test_key_changed_before_it_is_read_appears_once_in_its_old_state() -> None:
    table = filled(4)
    reader = table.begin_snapshot()
    before = table.checksum()
    slices = [reader.next_slice(1)]
    middle = (b"key-000002", FIRST_TOKEN + 2)
    table.apply(
        [
            Extend(*middle, 60),
            Extend(*middle, 60),
            ChangeOwner(*middle, 9, 60),
            ChangeOwner(b"key-000003", FIRST_TOKEN + 3),
        ],
        5,
    )
    slices += read_all(reader, 1)
    assert load(reader, slices).checksum() == before


def test_the_header_is_fixed_at_begin() -> None:
    table = filled(2)
    table.apply([Cancel((7,))], 0)
    table.remember_admin("first")
    reader = table.begin_snapshot()
    before = table.checksum()
    table.apply([Cancel((8,)), ChangeOwner(b"new", 0, 9, 9)], 0)
    table.remember_admin("second")
    loaded = load(reader, read_all(reader))
    assert loaded.checksum() == before
    assert (7 in loaded.cancelled, 8 in loaded.cancelled) == (True, False)
    assert list(loaded.admin_ids) == ["first"]


# --- timestamps


def test_restored_age_is_discounted_so_that_no_lease_expires_early() -> None:
    table = filled(1, stamp_ns=1_000 * SECOND)
    reader = table.begin_snapshot()
    loaded = load(reader, read_all(reader), clock_ns=1_050 * SECOND)
    assert loaded.held[b"key-000000"].stamp_ns == RECEIPT_NS - 49_900_000_000


def test_a_stamp_after_the_senders_clock_becomes_the_receipt() -> None:
    table = filled(1, stamp_ns=2_000)
    reader = table.begin_snapshot()
    loaded = load(reader, read_all(reader), clock_ns=1_999)
    assert loaded.held[b"key-000000"].stamp_ns == RECEIPT_NS


def test_one_extension_late_in_time_does_not_delay_the_leases_granted_after_it() -> None:
    table = filled(1, lease=60, stamp_ns=0)
    table.apply([ChangeOwner(b"second", 0, 9, 60)], 10 * SECOND)
    table.apply([Extend(b"key-000000", FIRST_TOKEN, 60)], 50 * SECOND)
    reader = table.begin_snapshot()
    loaded = load(reader, read_all(reader), clock_ns=50 * SECOND)
    assert loaded.held[b"second"].stamp_ns == RECEIPT_NS - 40 * SECOND * 998 // 1000
    assert [held.key for held in loaded.least_left(2)] == [b"second", b"key-000000"]


def test_restored_extension_expires_before_a_later_grant() -> None:
    table = filled(1, lease=60, stamp_ns=0)
    table.apply([Extend(b"key-000000", FIRST_TOKEN, 60)], 10 * SECOND)
    table.apply([ChangeOwner(b"second", 0, 9, 60)], 50 * SECOND)
    reader = table.begin_snapshot()
    loaded = load(reader, read_all(reader), clock_ns=50 * SECOND)
    assert [held.key for held in loaded.least_left(2)] == [b"key-000000", b"second"]


def test_final_merge_is_sliced() -> None:
    table = filled(100, lease=60)
    extended = [held for held in in_token_order(table) if held.token % 2]
    for held in reversed(extended):
        table.apply([Extend(held.key, held.token, 60)], SECOND)
    reader = table.begin_snapshot()
    slices = read_all(reader, 50)
    loader = SnapshotLoader(reader.header(), RECEIPT_NS, SECOND)
    for data in slices:
        loader.feed(data)
    count = 1
    while (loaded := loader.finish_slice(10)) is None:
        count += 1
    assert 10 <= count <= 20
    assert loaded.checksum() == table.checksum()
    check_orders(loaded)


def test_a_loader_that_is_dropped_half_way_frees_what_it_has(monkeypatch: pytest.MonkeyPatch) -> None:
    table = filled(4, lease=60)
    table.apply([Extend(held.key, held.token, 60) for held in in_token_order(table)[:2]], SECOND)
    reader = table.begin_snapshot()
    loader = SnapshotLoader(reader.header(), RECEIPT_NS, SECOND)
    loader.feed(reader.next_slice(3))
    raised: list[object] = []
    monkeypatch.setattr(sys, "unraisablehook", raised.append)
    del loader
    gc.collect()
    assert not raised


# --- invalid snapshots


def header_of(table: LockTable, **changes: object) -> SnapshotHeader:
    reader = table.begin_snapshot()
    reader.close()
    return msgspec.structs.replace(reader.header(), **changes)


@pytest.mark.parametrize(
    "changes",
    [
        {"format": 6},
        {"format": 0},
        {"next_token": 0},
        {"next_token": 1 << 62},
        {"ring": b"odd"},
        {"admin_ids": ("id",) * 1_025},
    ],
    ids=["newer", "older", "no-token", "token-too-large", "ring", "admin-ids"],
)
def test_invalid_header_is_refused(changes: dict[str, object]) -> None:
    with pytest.raises(BadSnapshot):
        SnapshotLoader(header_of(filled(1), **changes), 0, 0)


GOOD = (b"k", FIRST_TOKEN, 0, 1 << 63, "", 60, 0, 0)


@pytest.mark.parametrize(
    "data",
    [
        b"\xc1",
        msgspec.msgpack.encode([GOOD[:-1]]),
        msgspec.msgpack.encode([GOOD, (b"other", *GOOD[1:])]),
        msgspec.msgpack.encode([GOOD, (b"k", FIRST_TOKEN + 1, *GOOD[2:])]),
        msgspec.msgpack.encode([(b"k", FIRST_TOKEN + 2, *GOOD[2:])]),
        msgspec.msgpack.encode([(*GOOD[:5], 251, 0, 0)]),
        msgspec.msgpack.encode([(*GOOD[:5], 0, 0, 0)]),
        msgspec.msgpack.encode([(*GOOD[:3], 0, *GOOD[4:])]),
    ],
    ids=["bytes", "fields", "token-twice", "key-twice", "token-beyond", "lease-long", "lease-0", "no-owner"],
)
def test_invalid_slice_is_refused(data: bytes) -> None:
    loader = SnapshotLoader(header_of(filled(2)), 0, 0)
    with pytest.raises(BadSnapshot):
        loader.feed(data)


def test_missing_keys_are_noticed() -> None:
    loader = SnapshotLoader(header_of(filled(2)), 0, 0)
    loader.feed(msgspec.msgpack.encode([GOOD]))
    with pytest.raises(BadSnapshot, match="1 held keys, the header said 2"):
        loader.finish()


def test_surplus_keys_are_noticed() -> None:
    loader = SnapshotLoader(header_of(filled(0)), 0, 0)
    with pytest.raises(BadSnapshot, match="more held keys than the 0 in the header"):
        loader.feed(msgspec.msgpack.encode([GOOD]))


def test_finish_merges_more_extended_locks_than_one_slice() -> None:
    table = filled(1_200)
    table.apply([Extend(held.key, held.token, 60) for held in list(table.held.values())], SECOND)
    loaded = Reading(table, SECOND).check()  # A table empties `held` when it is freed.
    assert len(loaded.held) == 1_200


def test_format_1_is_pinned() -> None:
    # Nodes of different versions exchange snapshots, so changing these bytes needs a new format number.
    table = filled(1)
    table.cancelled.add(7)
    table.remember_admin("id")
    reader = table.begin_snapshot()
    header = msgspec.msgpack.encode(reader.header())
    assert header.hex() == "9501" + "cf0004000000000001" + "01" + "c4080000000000000007" + "91a26964"
    assert reader.next_slice(1).hex() == (
        "9198c40a" + b"key-000000".hex() + "cf0004000000000000" + "00" + "cf8000000000000000" + "a03c0000"
    )


def test_partial_table_can_be_dismantled() -> None:
    """Extended records are not in an expiry list until the final merge."""
    table = filled(10)
    table.apply([Extend(held.key, held.token, 60) for held in list(table.held.values())[::2]], 1_000)
    reader = table.begin_snapshot()
    loader = SnapshotLoader(reader.header(), RECEIPT_NS, 0)
    loader.feed(reader.next_slice(7))
    unfinished = loader.abandon()
    assert len(unfinished.held) == 7
    assert unfinished.dismantle(10)
    reader.close()
