"""A listing of many pages scans the table once, and shows what a scan for each page would."""

from random import Random

import pytest

from tests.server.node.fake_shell import formed
from tests.server.node.management.scans import finish
from tests.support.calls import recorded_calls
from ticketing.common.units import SECOND
from ticketing.server.locks.change import ChangeOwner
from ticketing.server.locks.commands import Grant
from ticketing.server.node.management import later_pages
from ticketing.server.node.management.lock_search import Selection


def filled(count):
    cluster = formed(1)
    node = cluster.leader.up
    grants = [ChangeOwner(b"%d" % n, 0, 1, 250, name="shop") for n in range(count)]
    node.state.table.apply(grants, cluster.leader.elapsed_ns())
    return cluster, node.state.table, node.reports.search


@pytest.mark.parametrize("wanted", [Selection(), Selection(holder="shop")])
def test_the_work_of_a_whole_listing_is_linear(wanted):
    def work(count):
        _, table, search = filled(count)
        keys, after = [], b""
        with recorded_calls() as calls:
            while after is not None:
                page = finish(search.by_key(wanted, after, 10))
                keys, after = keys + [row.key for row in page.rows], page.last_key
        assert (keys, search.later_pages._kept, table.held.cursors) == (sorted(table.held), {}, [])
        return len(calls.python)

    assert work(1_000) <= 15 * work(100)


@pytest.mark.parametrize("reach", [3, 1_000])
@pytest.mark.parametrize("wanted", [Selection(), Selection(b"1"), Selection(holder="shop")])
def test_each_page_shows_the_changes_since_the_previous_one(monkeypatch, wanted, reach):
    monkeypatch.setattr(later_pages, "SLICE", 7)
    monkeypatch.setattr(later_pages, "CHEAP_SLICE", reach)
    (_, table, search), draw, after = filled(150), Random(1), b""
    while after is not None:
        for key in (b"%d" % draw.randrange(200) for _ in range(draw.randrange(20))):
            token, name = table.held.oldest_token(key), draw.choice(["shop", "other"])
            changes = [ChangeOwner(key, token), ChangeOwner(key, token, 2, 9, name=name)]
            changes += [Grant((key,), 3, 2, 9, 0, name), Grant((key, key + b"x"), 0, 2, 9, 0, name)]
            table.apply([draw.choice(changes)], 0)
        page = finish(search.by_key(wanted, after, 4))
        assert page == finish(search._scanned_page(table, wanted, after, 4))
        after = page.last_key


def test_abandoned_listings_are_bounded_and_freed(monkeypatch):
    monkeypatch.setattr(later_pages, "KEPT_TICKS", 2)
    monkeypatch.setattr(later_pages, "CHEAP_SLICE", 30)
    cluster, table, search = filled(100)
    first, *_ = (finish(search.by_key(Selection(), b"%d" % n, 2)).last_key for n in range(9))
    assert len(search.later_pages._kept) == later_pages.KEPT_MAX
    for _ in range(3):  # This frees only a part of each.
        search.later_pages.tick()
    late = finish(search.by_key(Selection(), first, 100))
    assert [row.key for row in late.rows] == sorted(key for key in table.held if key > first)
    cluster.world.run(SECOND)
    assert not search.later_pages._kept
