"""The pages of an export find every running grant, and together walk the lock table a fixed number of times."""

from random import Random

import pytest

from tests.server.node.fake_shell import formed
from tests.server.node.management.scans import finish
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Grant
from ticketing.server.node.management import history, scans
from ticketing.server.node.management.history import Search

SLICE = 10


@pytest.fixture(autouse=True)
def walked(monkeypatch):
    """The length of each slice of the table that was read."""
    lengths = []

    def counted(*arguments):
        for records in scans.grant_slices(*arguments):
            lengths.append(len(records))
            yield records

    monkeypatch.setattr(scans, "SLICE", SLICE)
    monkeypatch.setattr(history, "SLICE", SLICE)
    monkeypatch.setattr(history, "grant_slices", counted)
    return lengths


def filled(count):
    node = formed(1).leader.up
    node.history.record()
    node.state.table.apply([ChangeOwner(b"seat/%d" % n, 0, 1, 250) for n in range(count)], 0)
    return node.state.table, node.history


def pages(queries, search):
    after = 0
    while after is not None:
        page = finish(queries.held_after(search, after))
        yield after, page
        after = page.last_token


def test_one_key_reads_no_other_lock_and_needs_one_page(walked):
    _, queries = filled(500)
    assert [[row.key for row in page.rows] for _, page in pages(queries, Search(b"seat/250"))] == [
        ["seat/250"]
    ]
    assert not walked


@pytest.mark.parametrize(("prefix", "rows"), [(b"", 1_000), (b"deploy", 0)])
def test_all_pages_together_read_each_lock_a_few_times(walked, prefix, rows):
    table, queries = filled(1_000)
    assert sum(len(page.rows) for _, page in pages(queries, Search(prefix=prefix))) == rows
    assert (sum(walked) <= 4 * 1_000, table.held.cursors) == (True, [])


def test_pages_of_ended_grants_do_not_walk_the_older_locks_again(walked):
    table, queries = filled(1_000)
    for later in range(100):
        assert not finish(queries.held_after(Search(), table.next_token + later)).rows
    assert sum(walked) <= 1_000 + 100 * 2 * SLICE


@pytest.mark.parametrize("key", [b"", b"pool"])
def test_each_page_has_the_grants_of_its_range_while_the_table_changes(key):
    (table, queries), draw = filled(200), Random(1)
    table.apply([Grant((b"pool",), 100, n + 1, 250, 0, "") for n in range(45)], 0)
    for after, page in pages(queries, Search(key)):
        last = page.last_token or table.next_token
        held = [each for each in table.held.values() if key in (b"", each.keys[0])]
        assert [row.token for row in page.rows] == [each.token for each in held if after < each.token <= last]
        for each in draw.sample(list(table.held.values()), 8):  # Some keys return with a new fencing token.
            table.apply([ChangeOwner(each.key, each.token, draw.choice([0, 0, 2]), 250)], 0)
