"""The work of a search follows its period, not the age of the file."""

import zlib
from contextlib import closing
from random import Random

import pytest

from ticketing.node.admin.history import Search
from ticketing.node.admin.recorder import HELD, OUTCOMES, RELEASED
from ticketing.server.history.database import HistoryDatabase

NOW_MS = 1_000_000
FILTERS = [{}, {"note": "order 7"}, {"holder": "shop"}, {"prefix": b"se"}, {"key": b"seat"}]


class CountedConnection:
    """Counts SQLite's instructions, in place of the search's deadline."""

    def __init__(self, connection):
        self.execute, self.close, self.steps = connection.execute, connection.close, []
        connection.set_progress_handler(lambda: self.steps.append(None), 10)

    def set_progress_handler(self, *_):
        pass


def history(grants):
    """Each grant is its start, its end and its outcome."""
    database = HistoryDatabase(":memory:")
    database._db.executemany(
        "INSERT INTO grants VALUES (?, 0, 'seat', 'shop', ?, '', 30, NULL, 0, NULL, ?, ?, ?, 1, '', '', ?)",
        [(50 * n, f"order {n % 10}", *grant, zlib.crc32(b"seat")) for n, grant in enumerate(grants, 1)],
    )
    database._db.execute("INSERT INTO progress VALUES ('', ?, 0)", (NOW_MS,))
    database._db = CountedConnection(database._db)
    return closing(database)


def work(rows, search):
    lasting = [(1, 1, HELD), (2, NOW_MS, RELEASED)]
    with history(lasting + [(ms, ms, RELEASED) for ms in range(NOW_MS - rows, NOW_MS)]) as database:
        assert database.search(search)
        return len(database._db.steps)


@pytest.mark.parametrize("filters", FILTERS, ids=str)
@pytest.mark.parametrize(("since_ms", "limit"), [(NOW_MS - 50, 100), (9, 5)], ids=["short", "soon full"])
def test_older_rows_cost_nothing(filters, since_ms, limit):
    search = Search(since_ms=since_ms, limit=limit, **filters)
    assert work(3_000, search) < 2 * work(300, search)  # A key is looked up in each block of the period.


@pytest.mark.parametrize("filters", FILTERS, ids=str)
def test_long_holds_and_a_stepping_clock_give_the_rows_of_a_whole_scan(filters, monkeypatch):
    draw = Random(1)
    starts = [1_000 + n + draw.choice([0, 0, -300, 300]) for n in range(600)]
    grants = [(ms, ms + draw.choice([0, 5, 900]), draw.choice(OUTCOMES)) for ms in starts]
    searches = [
        Search(since_ms=ms, until_ms=ms + 200, limit=limit, **filters)
        for ms in (900, 1_300, 1_700)
        for limit in (9, 200)
    ]
    with history(grants) as database:
        found = list(map(database.search, searches))
        monkeypatch.setattr(database, "_split", lambda _: 0)
        assert all(found)
        assert found == list(map(database.search, searches))


def test_a_search_for_one_key_does_not_read_the_other_held_locks(monkeypatch):
    monkeypatch.setattr("ticketing.server.history.database.KEY_LASTING_GRANTS", 100)

    def work_beside(held):
        with history([(1, 1, HELD)] * held) as database:
            assert not database.search(Search(key=b"other", since_ms=NOW_MS - 50, limit=100))
            return len(database._db.steps)

    assert work_beside(3_000) < 2 * work_beside(300)
