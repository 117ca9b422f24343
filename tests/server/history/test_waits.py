"""The stored waits and limits, and the calls that gave up."""

import sqlite3
from contextlib import closing

import msgspec
import pytest

from tests.server.history import random_history
from tests.server.history.grants import at, batch_of, found, grant, release
from tests.server.history.random_history import exported
from ticketing.operate.api_client.usage.reading import uses_of
from ticketing.protocol.reports.models import GAVE_UP_KINDS, REFUSED, UsagePage
from ticketing.server.history import block_table, control_changes, database
from ticketing.server.history.blocks import SPAN_TOKENS
from ticketing.server.history.copied_events import CopiedEvent
from ticketing.server.history.selection import use_of
from ticketing.server.locks.token_names import holder_label
from ticketing.server.node.management.history import Search
from ticketing.server.node.management.recorder import GaveUp


def waited(number, waited_ms):
    held = grant(number, b"k")
    held.waited_ms = waited_ms
    return held


def call(number, keys=b"k", label="job", cancelled=False):
    return GaveUp(keys, label, 0, False, cancelled, at(number), number, 0, 1)


def write_calls(store, calls, now=10):
    batch = batch_of(0, 0)
    batch.gave_up = calls
    store.write([batch], at(now))
    assert store.fault is None


def gave_up(store, *, reverse=False, **filters):
    events, after = [], None
    while True:
        page = store.gave_up(Search(**{"kinds": GAVE_UP_KINDS} | filters), after, at(0), reverse=reverse)
        events += page["events"]
        if page["next"] is None:
            return [(event.waited_ms, event.key) for event in events]
        after = int(page["next"])


@pytest.mark.parametrize("blocks_max", [1, 32])
def test_an_end_without_a_wait_gets_that_of_its_running_entry(store, monkeypatch, blocks_max):
    monkeypatch.setattr(block_table, "SPAN_BLOCKS_MAX", blocks_max)
    store.write([batch_of(0, 2, [release(waited(1, 0))], [waited(0, 700)])], at(2))
    store.write([batch_of(2, 3, [release(grant(0, b"k"), 2), release(grant(2, b"k"))])], at(3))
    assert [row.waited_ms for row in sorted(found(store, kinds=("granted",)).rows)] == [700, 0, None]


@pytest.mark.parametrize(("waited_ms", "rewritten"), [(700, False), (-1, True)])
def test_a_merge_rewrites_a_single_compressed_block_only_to_give_it_waits(store, waited_ms, rewritten):
    numbers, size = range(SPAN_TOKENS), block_table.COMPRESSED_MIN
    store.write([batch_of(0, 1, running=[waited(0, 700)])], at(1))
    store.write([batch_of(1, 2, [release(waited(number, waited_ms)) for number in numbers[:size]])], at(2))
    store.write([batch_of(2, 3, [release(waited(number, 700)) for number in numbers[size:]])], at(3))
    assert [block.id for block in store._open().blocks.summaries("blocks")] == (
        [3, 4] if rewritten else [2, 3]
    )
    assert [row.waited_ms for row in found(store, token=waited(0, 0).token).rows] == [700]


def test_usage_has_the_rows_of_the_export(store, monkeypatch):
    monkeypatch.setattr(database, "USAGE_ROWS", 50)
    random_history.record(store, seed=3, busy=100)
    for search in [Search(), *random_history.searches(3, 25)]:
        uses, after = [], "0"
        while after:
            body = msgspec.json.encode(store.usage(search, int(after), random_history.END_MS))
            page = msgspec.json.decode(body, type=UsagePage)
            uses, after = [*uses, *uses_of(page, "")], page.next
        opened = store._open()
        selection = opened.selection(search)
        spans = sorted({block.span for block in opened.blocks.summaries("blocks")})
        assert uses == [
            use_of(row) for span in spans for row in selection.rows(opened.entries(span, selection))
        ]
        assert len(uses) == len(exported(store, search)["grants"])


@pytest.mark.parametrize("limit", [1, 2, 100])
@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, [(1, "k"), (2, "k/1"), (2, "x\0k"), (3, "k"), (4, "")]),
        ({"key": b"k"}, [(1, "k"), (3, "k")]),
        ({"key": b"x\0k"}, [(2, "x\0k")]),
        ({"prefix": b"k/"}, [(2, "k/1")]),
        ({"holder": "web-1"}, [(3, "k")]),
        ({"note": "17"}, [(3, "k")]),
        ({"kinds": ("cancelled",)}, [(3, "k")]),
        ({"since_ms": at(3), "until_ms": at(3)}, [(3, "k")]),
        ({"since_ms": at(5)}, []),
    ],
    ids=str,
)
def test_calls_that_gave_up_are_filtered_in_both_directions(store, filters, expected, limit):
    near, named = holder_label("web-10", "", "order 170"), holder_label("web-1", "", "order 17")
    write_calls(store, [call(1, label=near), call(2, b"k/1 x\0k"), call(3, label=named, cancelled=True)])
    write_calls(store, [call(4, b"", "")])
    assert gave_up(store, limit=limit, **filters) == expected
    backwards = sorted(expected, key=lambda each: -each[0])
    assert gave_up(store, limit=limit, reverse=True, **filters) == backwards
    assert exported(store)["grants"] == []


def test_refused_calls_are_listed_only_on_request_and_hidden_from_the_query_of_2_0(store):
    write_calls(store, [call(1), call(2)._replace(refused=True), call(3, cancelled=True)])
    assert (gave_up(store), gave_up(store, kinds=(REFUSED,))) == ([(1, "k"), (3, "k")], [(2, "k")])
    assert store._open().db.value("SELECT count(*) FROM gave_up WHERE cancelled IN (0, 1)") == 2


@pytest.mark.parametrize("reverse", [False, True])
def test_the_work_of_all_pages_of_calls_is_linear(store, reverse):
    def steps(first, count):
        write_calls(store, [call(number) for number in range(first, count)])
        counted = []
        store._open().db.set_progress_handler(lambda: counted.append(1), 100)
        assert len(gave_up(store, limit=20, reverse=reverse)) == count
        return len(counted)

    assert 15 * steps(0, 200) >= steps(200, 2_000)


def test_changes_of_controls_come_in_pages_from_both_tables_of_events(store, monkeypatch):
    def event(number):
        facts = {"key": "gpu", "limit": number, "why": "controls changed"}
        name = "controls changed" if number % 3 else "other"
        return {"number": number, "time_ms": at(number // 2), "kind": "audit", "event": name, "facts": facts}

    monkeypatch.setattr(control_changes, "EXAMINED_MAX", 3)
    store.write([batch_of(0, 0)], at(20), [event(number) for number in range(1, 20)])
    copies = [
        CopiedEvent(at(n // 2), "node-2", n, msgspec.json.encode(event(n)).decode()) for n in range(20, 30)
    ]
    store.use(lambda file: file.add_copied_events(copies, 0, 1 << 30))
    limits, after = [], "0"
    while after:
        page = store.control_changes(int(after))
        limits, after = limits + [change.limit for change in page["changes"]], page["next"]
    assert sorted(limits) == [number for number in range(1, 30) if number % 3]


@pytest.mark.parametrize("store", [{"max_bytes": 1 << 20}], indirect=True)
def test_a_rush_of_calls_that_gave_up_displaces_no_grant(store):
    store.write([batch_of(0, 0, [release(waited(0, 5))])], at(0))
    for first in range(0, 20_000, 400):
        write_calls(store, [call(number, b"k" * 128) for number in range(first, first + 400)], first + 400)
    kept = gave_up(store, limit=1_000)
    assert (len(exported(store)["grants"]), kept[-1][0]) == (1, 19_999)
    assert 500 < len(kept) < 1_000


def test_the_statement_with_which_1_10_deletes_grants_also_deletes_older_calls(store):
    write_calls(store, [call(1), call(5)])
    store.close()
    with closing(sqlite3.connect(store.path)) as db, db:
        db.execute("UPDATE progress SET since_ms = max(since_ms, ?)", (at(3),))
    assert gave_up(store) == [(5, "k")]


@pytest.mark.parametrize("store", [{"max_age_ms": 60_000}], indirect=True)
def test_calls_that_gave_up_pass_the_age_limit(store):
    write_calls(store, [call(1, b"personal"), call(500)], 500)
    write_calls(store, [], 700)
    assert gave_up(store) == [(500, "k")]
    assert b"personal" not in store.path.read_bytes()
