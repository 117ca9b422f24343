"""Merging, deleting and damage leave every other grant as it was."""

import sqlite3
from contextlib import closing, suppress
from itertools import batched, islice
from operator import attrgetter

import pytest

from tests.server.history import random_history
from tests.server.history.grants import at, batch_of, found, grant, release, write
from tests.server.history.random_history import exported
from tests.support.history_entries import entries_of
from tests.support.sampling import sample
from ticketing.server.history import block_table
from ticketing.server.history.blocks import PARTS, SPAN_TOKENS
from ticketing.server.history.connection import Connection
from ticketing.server.history.files import DAMAGED_FILE
from ticketing.server.history.store import HistoryError
from ticketing.server.node.management import recorder
from ticketing.server.node.management.recorder import HELD, RELEASED
from ticketing.server.raft.types import MIB
from ticketing.server.shell.settings import HistorySettings


def stored_blocks(store):
    return store._open().blocks.summaries("blocks")


def test_span_whose_grants_have_ended_keeps_no_running_entry(store):
    grants = [grant(number, b"k%d" % number) for number in range(SPAN_TOKENS)]
    store.write([batch_of(0, 1, running=grants)], at(1))
    store.write([batch_of(1, 2, map(release, grants[:-1]))], at(2))
    store.write(
        [batch_of(2, 3, map(release, grants[:1]))], at(3)
    )  # A replayed end must not count as the last.
    assert [row.outcome for row in found(store, key=grants[-1].key, kinds=("granted",)).rows] == [HELD]
    store.write([batch_of(3, 4, map(release, grants[-1:]))], at(4))
    assert [(block.outcome, block.compressed) for block in stored_blocks(store)] == [(RELEASED, True)] * 2


@pytest.mark.parametrize("drafts_max", [1, 64])
def test_ends_give_the_same_entries_on_the_event_loop_and_on_the_thread(monkeypatch, drafts_max):
    monkeypatch.setattr(recorder, "EARLY_DRAFTS_MAX", drafts_max)
    for _, batch in islice(random_history.batches(3, busy=900), 8):
        for end in batch.ends[::7]:
            end.wall_ms = 0
        expected, ends, batch.ends = (
            sorted(entries_of(batch), key=attrgetter("token", "outcome")),
            batch.ends,
            [],
        )
        for some in batched(ends, 50, strict=False):
            batch.add(list(some))
        assert len(batch._drafts) <= drafts_max
        assert len(ends) < 2 or len(batch.ends) < len(ends)
        assert sorted(entries_of(batch), key=attrgetter("token", "outcome")) == expected


def test_quiet_span_keeps_few_blocks_and_checksum_rows(store):
    for number in range(3 * block_table.SPAN_BLOCKS_MAX):
        write(store, number)
        assert len(stored_blocks(store)) <= block_table.SPAN_BLOCKS_MAX
    db, ids = store._open().db, {block.id for block in stored_blocks(store)}
    assert {number for (number,) in db.execute("SELECT block FROM key_sums UNION SELECT id FROM data")} == ids
    assert len(found(store).rows) == 3 * block_table.SPAN_BLOCKS_MAX


@pytest.mark.parametrize("store", [{"max_bytes": MIB}], indirect=True)
def test_deleting_an_end_does_not_make_its_grant_look_held(store):
    ended, lasting = grant(0, b"ended"), grant(1, b"lasting")
    store.write(
        [batch_of(0, 10**5, running=[ended, lasting])], at(0)
    )  # The node lags, so it dates these late.
    store.write([batch_of(10**5, SPAN_TOKENS, [release(ended)])], at(0))
    for first in range(SPAN_TOKENS, 9 * SPAN_TOKENS, SPAN_TOKENS):
        write(store, first, SPAN_TOKENS)
    keys = [
        row.key for key in (b"ended", b"lasting") for row in found(store, key=key, kinds=("granted",)).rows
    ]
    assert keys == ["lasting"]


def assert_lacks_only(store, lost, count):
    export = exported(store)
    assert [each["ended_ms"] for each in export["grants"]] == [at(n) for n in range(count) if n not in lost]
    assert export["gaps"] == [{"from_ms": at(lost[0]), "to_ms": at(lost[-1]), "why": "not_recorded"}]
    assert [loss.event for loss in store.losses] == ["history damaged"]
    assert (store.fault, store.path.with_name(DAMAGED_FILE).exists()) == (None, False)


def change_a_bit(store, part, number):
    store.close()
    table = "waits" if part == "waits" else "data"
    with closing(sqlite3.connect(store.path)) as db, db, db.blobopen(table, part, number) as blob:
        blob[len(blob) // 2] ^= 1


@pytest.mark.parametrize("size", [1, block_table.COMPRESSED_MIN], ids=["plain", "compressed"])
@pytest.mark.parametrize("part", PARTS)
def test_changed_bit_costs_only_its_block(store, part, size):
    for number in range(3):
        write(store, number * size, size, key=b"k%d" % number)
    change_a_bit(store, part, 2)
    rows, coverage = found(store, prefix=b"k1")
    assert (rows, len(coverage.gaps)) == ([], 1)
    assert_lacks_only(store, range(size, 2 * size), 3 * size)


def test_merge_that_meets_a_damaged_block_keeps_the_others(store, monkeypatch):
    monkeypatch.setattr(block_table, "SPAN_BLOCKS_MAX", 3)
    for number in range(3):
        write(store, number)
    change_a_bit(store, "labels", 2)
    for number in (3, 4):
        write(store, number)
    assert len(stored_blocks(store)) == 1
    assert_lacks_only(store, [1], 5)


def test_zeroed_page_inside_a_block_costs_only_that_block(store):
    size = block_table.COMPRESSED_MIN
    for number in range(3):
        write(store, number * size, size)
    keys = store._open().db.value("SELECT keys FROM data WHERE id = 2")
    store.close()
    content = bytearray(store.path.read_bytes())
    page = content.index(keys[len(keys) // 2 :][:32]) // 4_096 * 4_096
    content[page : page + 4_096] = bytes(4_096)
    store.path.write_bytes(content)
    assert_lacks_only(store, range(size, 2 * size), 3 * size)
    write(store, 3 * size, size)
    assert_lacks_only(store, range(size, 2 * size), 4 * size)


@pytest.mark.slow
@pytest.mark.parametrize("table", sample(["blocks", "by_span", "by_order", "by_end", "by_age"], ["blocks"]))
def test_no_changed_bit_of_a_summary_makes_the_history_spin_or_ends_it(store, monkeypatch, table):
    for first in range(0, 3 * SPAN_TOKENS, SPAN_TOKENS):
        write(store, first, 2)
    page = store._open().db.value("SELECT rootpage FROM sqlite_master WHERE name = :name", name=table)
    store.close()
    intact, start = store.path.read_bytes(), (page - 1) * 4_096
    first_row = start + int.from_bytes(intact[start + 5 : start + 7])
    summaries, reads = block_table.BlockTable.summaries, []

    def counted(*arguments, **values):
        reads.append(None)
        if len(reads) > 500:
            pytest.fail("the history spins")
        return summaries(*arguments, **values)

    monkeypatch.setattr(block_table.BlockTable, "summaries", counted)
    monkeypatch.setattr(Connection, "flush", lambda _: None)
    later = 3 * SPAN_TOKENS + HistorySettings().max_age_ms // 100
    for position in range(first_row, first_row + (start + 4_096 - first_row) // 3):
        for bit in (1, 2, 128):
            store.erase()
            reads.clear()
            store.path.write_bytes(
                intact[:position] + bytes([intact[position] ^ bit]) + intact[position + 1 :]
            )
            with suppress(HistoryError):
                exported(store)
            for number in range(later, later + 600, 200):
                write(store, number, key=b"later")
            assert (store.fault, bool(found(store, key=b"later").rows)) == (None, True), (position, bit)
