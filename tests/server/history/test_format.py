"""A stored file keeps its meaning. A change that fails here needs a new file name and a conversion."""

import sqlite3
from contextlib import closing
from pathlib import Path

from tests.server.history.random_history import answers, run


def test_sample_of_format_2_gives_the_answers_of_a_new_file(store, tmp_path):
    store.path.parent.mkdir()
    with closing(sqlite3.connect(store.path)) as db:
        db.executescript(Path(__file__).with_name("format-2.sql").read_text(encoding="utf-8"))
    (tmp_path / "new").mkdir()
    expected = run(tmp_path / "new", seed=2, busy=400, first=0, end=8, count=20)
    assert (answers(store, 2, 20), list(store.losses)) == (expected, [])
    assert len(expected[0]["export"]["grants"]) > 200
