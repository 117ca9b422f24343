"""The index of busy keys changes how much a page of statistics reads, and never what it says."""

import json
import sqlite3
from contextlib import closing
from random import Random

import msgspec
import pytest

from tests.server.history import random_history
from tests.server.history.grants import at, batch_of, grant, release, run_in
from tests.server.history.random_history import END_MS, exported
from tests.support.releases import RELEASES
from ticketing.operate.api_client.usage.reading import uses_of
from ticketing.protocol.reports.models import UsagePage
from ticketing.server.history import block_table, blocks, database, key_index, key_usage
from ticketing.server.history.selection import use_of
from ticketing.server.history.store import HistoryStore
from ticketing.server.locks.table.record import WeightedRecord
from ticketing.server.node.management.history import Search
from ticketing.server.raft.types import MIB
from ticketing.server.shell.settings import HistorySettings


@pytest.fixture(autouse=True)
def short_rounds(monkeypatch):
    for name, value in {"ROUND_ENDS": 1_000, "SAMPLE_STEP": 1, "RUN_MIN": 2, "RUN_FULL": 60}.items():
        monkeypatch.setattr(key_index, name, value)


def paged(store, search):
    uses, after = [], "0"
    while after:
        page = msgspec.json.decode(
            msgspec.json.encode(store.usage(search, int(after), END_MS)), type=UsagePage
        )
        uses, after = [*uses, *uses_of(page, "")], page.next
    return uses


def in_blocks(store, search):
    opened = store._open()
    selection = opened.selection(search)
    spans = sorted({block.span for block in opened.blocks.summaries("blocks")})
    return [use_of(row) for span in spans for row in selection.rows(opened.entries(span, selection))]


def blocks_read(monkeypatch, store, search):
    """Return how many blocks a search's pages inflate."""
    read, unpack = [], blocks.unpack
    with monkeypatch.context() as patch:
        patch.setattr(blocks, "unpack", lambda *arguments: read.append(None) or unpack(*arguments))
        uses = paged(store, search)
    assert uses == in_blocks(store, search)
    return len(read)


def write_busy(store, first, end, key=b"busy"):
    """Write a block for each hundred grants, with every tenth for one key. Each has a span of its own."""
    for start in range(first, end):
        numbers = range(start * blocks.SPAN_TOKENS, start * blocks.SPAN_TOKENS + 100)
        grants = [grant(number, b"k%d" % number if number % 10 else key) for number in numbers]
        for held in grants:
            held.waited_ms = held.token % 1_000
        end_number = (start + 1) * blocks.SPAN_TOKENS
        store.write([batch_of(numbers[0], end_number, map(release, grants))], at(end_number))
        assert store.fault is None


@pytest.mark.parametrize("seed", range(2))
def test_pages_equal_the_blocks_through_merges_replays_restarts_and_deletions(store, monkeypatch, seed):
    draw, written = Random(seed), []
    monkeypatch.setattr(block_table, "SPAN_BLOCKS_MAX", draw.choice([4, 32]))
    monkeypatch.setattr(key_index, "KEYS_MAX", 100)
    monkeypatch.setattr(key_index, "KEPT_MAX", 70)
    monkeypatch.setattr(database, "USAGE_ROWS", draw.choice([5, 40]))
    for name, values in {"PAGE_BLOCKS": [3, 500], "RANGES_MAX": [1, 9], "READ_BYTES": [1, MIB]}.items():
        monkeypatch.setattr(key_usage, name, draw.choice(values))
    for second, batch in random_history.batches(seed, busy=900):
        for held in (*batch.running, *(end.held for end in batch.ends)):
            # After a snapshot, a grant's end lacks the wait that its running entry has.
            held.waited_ms = held.token % 5_000 if second % 11 != 10 else -1
        for each in [batch, *written[-1:] * (draw.random() < 0.2)]:
            store.write([each], batch.to_ms)
        written.append(batch)
        if draw.random() < 0.1:
            draw.choice([store.close, store.stop])()
    assert (store.fault, store._open().db.value("SELECT count(*) FROM key_runs") > 5) == (None, True)
    if seed % 2:
        store._open().trim(END_MS, 30_000, 99 * MIB)
    keys = [b"permit", b"reader", *random_history.KEYS[:4]]
    searches = [
        each._replace(prefix=b"", key=draw.choice(keys)) for each in random_history.searches(seed, 12)
    ]
    for search in [*map(Search, keys), *searches]:
        assert paged(store, search) == in_blocks(store, search), search


@pytest.mark.slow
@pytest.mark.parametrize("commit", [RELEASES["1.10.0"]])
def test_1_10_reads_and_extends_an_indexed_file_and_the_next_upgrade_shows_every_period(
    store, monkeypatch, tmp_path, previous
):
    monkeypatch.setattr(key_index, "ROUND_ENDS", 4_000)

    def write(target, first, end):
        for second, batch in random_history.batches(1, busy=3_000):
            for held in (*batch.running, *(each.held for each in batch.ends)):
                held.waited_ms = held.token % 5_000
            if first <= second < end:
                target.write([batch], batch.to_ms)
        target.stop()

    (tmp_path / "twin").mkdir()
    with closing(HistoryStore(tmp_path / "twin", HistorySettings())) as twin:
        write(store, 0, 8)
        before = {use.token for use in paged(store, Search(b"permit"))}
        store.close()
        arguments = {"folder": str(tmp_path), "seed": 1, "busy": 3_000, "first": 8, "end": 16, "count": 0}
        (old,) = json.loads(run_in(previous, random_history, json.dumps(arguments)))
        write(twin, 0, 16)
        assert old["export"]["grants"] == exported(twin)["grants"]
        for each in (store, twin):
            write(each, 16, 24)
        assert exported(store)["grants"] == exported(twin)["grants"]
    uses = paged(store, Search(b"permit"))
    assert (uses, list(store.losses)) == (in_blocks(store, Search(b"permit")), [])
    assert {use.token for use in uses if use.waited_ms == use.token % 5_000} > before
    assert store._open().db.value("SELECT count(*) FROM key_runs") > 5


def test_an_indexed_end_before_the_period_still_ends_its_running_entry(store):
    write_busy(store, 0, 3)
    first = 3 * blocks.SPAN_TOKENS
    held = grant(first, b"busy")
    held.waited_ms = 0
    store.write([batch_of(first, first + 1, running=[held])], at(first + 1))
    store.write([batch_of(first + 1, first + 9, [release(held, first + 2)])], at(first + 9))
    assert paged(store, Search(b"busy", since_ms=at(first + 5))) == []


def test_a_merged_block_with_ends_from_before_the_key_was_busy_is_read(store, monkeypatch):
    monkeypatch.setattr(block_table, "SPAN_BLOCKS_MAX", 4)
    for number in range(9):
        held = grant(number, b"busy")
        held.waited_ms = 0
        store.write([batch_of(number, number + 1, [release(held)])], at(number + 1))
    assert len(paged(store, Search(b"busy"))) == 9


def test_an_end_without_a_wait_is_read_with_its_running_entry(store):
    write_busy(store, 0, 3)
    first = 3 * blocks.SPAN_TOKENS
    held = grant(first, b"busy")
    held.waited_ms = 700
    store.write([batch_of(first, first + 1, running=[held])], at(first + 1))
    store.write([batch_of(first + 1, first + 2, [release(grant(first, b"busy"))])], at(first + 2))
    assert paged(store, Search(b"busy"))[-1].waited_ms == 700


def test_a_busy_key_needs_only_the_blocks_from_before_it_was_busy(store, monkeypatch):
    write_busy(store, 0, 25)
    assert blocks_read(monkeypatch, store, Search(b"busy")) == 2
    store.stop()
    assert blocks_read(monkeypatch, store, Search(b"busy")) == 2
    write_busy(store, 25, 40)
    store.close()  # A crash loses the open run, which has the last five blocks.
    assert blocks_read(monkeypatch, store, Search(b"busy")) == 2 + 2 + 5
    assert store._open().db.rows(["CAST(key AS TEXT)"], "key_runs GROUP BY key") == [["busy"]]


def test_long_weighted_holds_are_indexed_although_their_blocks_are_merged(store, monkeypatch):
    monkeypatch.setattr(block_table, "SPAN_BLOCKS_MAX", 4)
    write_busy(store, 0, 3, b"gpu")
    first, grants = 3 * blocks.SPAN_TOKENS, []
    for number in range(first, first + 20):
        plain = grant(number, b"gpu")
        held = WeightedRecord(b"gpu 0", plain.token, 0, 1, "job\nteam", 30, at(number), 0, 7)
        held.keys, held.limit, held.slot, held.mask, held.weight = (b"gpu",), 8, 0, 0b1011, 3
        grants.append(held)
    store.write([batch_of(first, first + 20, running=grants)], at(first + 20))
    for number, held in enumerate(reversed(grants), first + 20):
        store.write([batch_of(number, number + 1, [release(held, number)])], at(number + 1))
    assert blocks_read(monkeypatch, store, Search(b"gpu")) == 2 + 1  # The last has running entries.
    last = paged(store, Search(b"gpu"))[-1]
    assert (last.token_name, last.waited_ms, last.limit, last.weight) == ("team", 7, 8, 3)


@pytest.mark.parametrize("change", ["ends = zeroblob(length(ends))", "size = 'x'", "size = 1000000"])
def test_a_damaged_or_huge_run_costs_only_time(store, monkeypatch, change):
    write_busy(store, 0, 25)
    with store._open().db as db:
        db.execute(f"UPDATE key_runs SET {change} WHERE id = 2")
    assert blocks_read(monkeypatch, store, Search(b"busy")) >= 25
    assert not store.losses


@pytest.mark.parametrize("store", [{"max_age_ms": at(20 * blocks.SPAN_TOKENS) - at(0)}], indirect=True)
def test_runs_pass_the_age_limit_with_their_grants(store):
    write_busy(store, 0, 15, b"personal")
    store.write([], at(40 * blocks.SPAN_TOKENS))
    assert paged(store, Search(b"personal")) == []
    store.stop()  # The open run had the last of them.
    assert b"personal" not in store.path.read_bytes()


def test_the_statement_with_which_1_10_deletes_grants_also_deletes_their_runs(store):
    write_busy(store, 0, 30)
    store.stop()
    with closing(sqlite3.connect(store.path)) as db, db:
        db.execute("UPDATE progress SET since_ms = max(since_ms, ?)", (at(15 * blocks.SPAN_TOKENS),))
        assert db.execute("SELECT min(first_ms) FROM key_runs").fetchone() == (at(20 * blocks.SPAN_TOKENS),)


def test_the_index_follows_a_bounded_number_of_keys_and_keeps_the_busiest(store, monkeypatch):
    monkeypatch.setattr(key_index, "KEYS_MAX", 8)
    monkeypatch.setattr(key_index, "KEPT_MAX", 6)
    for first in range(0, 5_000, 100):
        keys = [b"k%d" % (number % 200) for number in range(first, first + 100)]
        if first > 1_000:
            keys[:30] = [b"z"] * 30
        grants = [grant(number, key) for number, key in enumerate(keys, first)]
        for held in grants:
            held.waited_ms = 0
        store.write([batch_of(first, first + 100, map(release, grants))], at(first + 100))
        assert len(store._open().blocks.index._open) <= 8
    assert b"z" in store._open().blocks.index._open
