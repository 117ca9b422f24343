"""A search unpacks only what it needs, and gives the same rows whatever happens between its steps."""

import time
from contextlib import closing
from random import Random

import pytest

from tests.server.history import random_history
from tests.server.history.grants import FIRST_TOKEN, at, batch_of, found, grant, release, write
from tests.support.history_entries import entries_of
from ticketing.server.history import block_table, blocks, scan
from ticketing.server.history import store as store_module
from ticketing.server.history.blocks import SPAN_TOKENS
from ticketing.server.history.database import HistoryDatabase
from ticketing.server.history.scan import Scan
from ticketing.server.locks.token_names import holder_label
from ticketing.server.node.management.history import Search
from ticketing.server.node.management.recorder import rows_of

SPANS, SIZE = 40, 100
MIDDLE = 20 * SPAN_TOKENS + 7


def rows(database, search):
    running = Scan(database, search)
    while running.step(database):
        pass
    return running.rows


def counted(monkeypatch, name):
    calls, function = [], getattr(blocks, name)
    monkeypatch.setattr(blocks, name, lambda first, *rest: calls.append(first) or function(first, *rest))
    return calls


@pytest.fixture(scope="module")
def database():
    """Each span has one block. All keys and notes look alike."""
    with closing(HistoryDatabase(":memory:")) as database:
        for first in range(0, SPANS * SPAN_TOKENS, SPAN_TOKENS):
            numbers = range(first, first + SIZE)
            grants = [
                grant(number, b"stock/event-2026/item-%d/" % number, f"주문 {number}") for number in numbers
            ]
            database.write(batch_of(first, first + SPAN_TOKENS, map(release, grants)))
        yield database


@pytest.mark.parametrize(
    ("filters", "inflated_max"),
    [
        ({}, 4),
        ({"key": b"stock/event-2026/item-%d/" % MIDDLE}, 5),
        ({"token": FIRST_TOKEN + MIDDLE}, 4),
        ({"since_ms": at(MIDDLE), "until_ms": at(MIDDLE + 5)}, 4),
        ({"note": "주문", "since_ms": at((SPANS - 1) * SPAN_TOKENS)}, 5),
        ({"prefix": b"stock/event-2026/item-%d" % MIDDLE}, SPANS + 4),
        ({"note": f"주문 {MIDDLE}"}, SPANS + 4),
    ],
    ids=str,
)
def test_a_search_unpacks_only_the_block_that_it_needs(database, filters, inflated_max, monkeypatch):
    unpacked, inflated = counted(monkeypatch, "unpack"), counted(monkeypatch, "inflate")
    assert rows(database, Search(**filters))
    assert len(unpacked) == 1
    assert sum(map(len, inflated)) <= inflated_max
    assert len(inflated) <= 5


@pytest.mark.parametrize("filters", [{"prefix": b"event-2026"}, {"note": "4096"}, {"holder": "n"}], ids=str)
def test_text_inside_a_key_or_a_word_unpacks_little(database, filters, monkeypatch):
    unpacked = counted(monkeypatch, "unpack")
    assert len(rows(database, Search(**filters))) == len(unpacked) == ("note" in filters)


@pytest.mark.parametrize("filters", [{"holder": "shop"}, {"note": "web"}, {"holder": "paid"}], ids=str)
def test_word_of_every_label_that_the_filter_does_not_select_unpacks_nothing(store, filters, monkeypatch):
    held = grant(0, b"k")
    held.label = holder_label("web shop-17", "web", "paid")
    store.write([batch_of(0, 1, [release(held)])], at(1))
    unpacked = counted(monkeypatch, "unpack")
    assert (found(store, **filters).rows, unpacked) == ([], [])


def test_events_that_are_spread_over_many_spans_take_few_statements():
    """`ticketing events` waits 3 s for 1,000 expiries, and each statement waits for a busy event loop."""
    count, statements = 300, []
    with closing(HistoryDatabase(":memory:")) as database:
        ends = [release(grant(span * SPAN_TOKENS, b"k")) for span in range(count)]
        database.write(batch_of(0, count * SPAN_TOKENS, ends))
        database.db.set_trace_callback(statements.append)
        assert len(rows(database, Search(limit=1_000))) == count
    assert len(statements) < 50


@pytest.mark.parametrize("filters", [{"until_ms": at(9 * SPAN_TOKENS)}, {"kinds": ("granted",)}], ids=str)
def test_search_for_the_starts_of_long_holds_unpacks_only_the_newest(filters, monkeypatch):
    end = 10 * SPAN_TOKENS
    with closing(HistoryDatabase(":memory:")) as database:
        ends = [release(grant(span * SPAN_TOKENS, b"k"), end) for span in range(6)]
        database.write(batch_of(0, end, ends))
        unpacked = counted(monkeypatch, "unpack")
        (row,) = rows(database, Search(limit=1, **filters))
    assert (row.token, len(unpacked)) == (ends[-1].held.token, 1)


def test_long_search_takes_turns_and_then_names_the_rest_as_a_gap(store, monkeypatch):
    for span in range(3):
        write(store, span * SPAN_TOKENS, key=b"k")
    monkeypatch.setattr(store_module, "TURN_S", 0)
    monkeypatch.setattr(scan, "READ_BLOCKS_MAX", 1)
    job = store_module.SearchJob(Search(prefix=b"k"))
    while not (job.scan and job.scan.rows):
        assert store.advance(job, at(0)) is None
        store.close()  # As after a failed write.
    # The job read the real clock, which is ahead of this one after a stall.
    job.began_s = time.monotonic() - store_module.SEARCH_S
    stored = store.advance(job, at(0))
    (gap,) = (gap for gap in stored.coverage.gaps if gap.why == "not_searched")
    assert [row.last_ms for row in stored.rows] == [at(2 * SPAN_TOKENS), at(SPAN_TOKENS)]
    assert (gap.from_ms, gap.to_ms, len(found(store).rows)) == (at(0), at(0), 3)


@pytest.mark.parametrize("filters", [{}, {"key": b"old"}], ids=str)
@pytest.mark.parametrize("steps", range(1, 5))
def test_grant_is_found_although_a_merge_moves_its_block_behind_the_scan(steps, filters, monkeypatch):
    monkeypatch.setattr(scan, "FIRST_BLOCKS", 1)
    monkeypatch.setattr(block_table, "SPAN_BLOCKS_MAX", 2)
    end, lasting = 10 * SPAN_TOKENS, grant(1, b"lasting")
    with closing(HistoryDatabase(":memory:")) as database:
        later = [grant(number, b"later") for number in range(SPAN_TOKENS, end, SPAN_TOKENS)]
        database.write(batch_of(0, end, map(release, [grant(0, b"old"), *later]), [lasting]))
        running = Scan(database, Search(**filters))
        for _ in range(steps):
            running.step(database)
        database.write(batch_of(end, end + 1, [release(lasting, end)]))
        assert len(database.blocks.of_span(FIRST_TOKEN // SPAN_TOKENS)) == 1
        while running.step(database):
            pass
    assert [row.key for row in running.rows].count("old") == 1


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("seed", range(5))
def test_scan_gives_the_rows_of_a_plain_list_although_the_clock_steps(seed, monkeypatch):
    monkeypatch.setattr(scan, "FIRST_BLOCKS", 1)
    monkeypatch.setattr(block_table, "SPAN_BLOCKS_MAX", 8)
    draw, entries = Random(seed), []
    with closing(HistoryDatabase(":memory:")) as database:
        for _, batch in random_history.batches(seed, 60):
            for end in batch.ends:
                end.wall_ms += draw.choice([0, 0, -3_000, 3_000])
            for _ in range(draw.choice([1, 1, 2])):  # A node that catches up may write a batch again.
                database.write(batch)
            entries += entries_of(batch)
        latest = blocks.latest(entries)
        for search in random_history.searches(seed, 30):
            selection = database.selection(search)
            expected = selection.rows(each for each in latest if each.outcome in selection.outcomes)
            assert (
                rows(database, search) == sorted(expected, key=selection.place, reverse=True)[: search.limit]
            )
        assert len(rows(database, Search(limit=10**6))) == sum(len(rows_of(each)) for each in latest)
