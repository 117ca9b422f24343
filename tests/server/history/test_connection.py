"""Reading many blobs in one call."""

from contextlib import closing

import pytest

from ticketing.server.history.connection import BLOBS_MAX, Connection


@pytest.mark.parametrize("columns", [["a"], ["a", "b", "a"]])
@pytest.mark.parametrize("count", [0, 1, 3, BLOBS_MAX, 2 * BLOBS_MAX + 1])
def test_blobs_come_back_whole_and_a_missing_row_is_left_out(tmp_path, columns, count):
    rows = {number: {"a": b"\0\xff, %d" % number, "b": b""} for number in range(count) if number % 7 != 2}
    with closing(
        Connection(tmp_path / "file", "CREATE TABLE t (id INTEGER PRIMARY KEY, a BLOB, b BLOB);")
    ) as db:
        db.insert("t", [(number, *row.values()) for number, row in rows.items()])
        found = db.blobs("t", columns, range(count))
    assert found == {number: [row[column] for column in columns] for number, row in rows.items()}
