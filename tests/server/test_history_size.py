"""The number of rows that docs/operations/investigate-a-lock.md says the history holds."""

from contextlib import closing

import pytest

from ticketing.locks.table.record import Ended, LockRecord
from ticketing.locks.token_names import holder_label
from ticketing.node.admin.recorder import Batch
from ticketing.server.history.store import HistoryStore
from ticketing.server.settings import HistorySettings

ROWS, NOW_MS = 4_000, 1_800_000_000_000


def test_default_size_holds_about_two_million_typical_rows(tmp_path):
    batch, settings = Batch("", NOW_MS), HistorySettings()
    for number in range(ROWS):
        key, token = b"stock/event-2026/item-%07d" % number, (1 << 50) + number
        held = LockRecord(key, token, 0, 1, holder_label("n" * 36, "", f"order {number:07}"), 30, NOW_MS, 0)
        batch.ends.append(Ended(held, 0, token + 1, NOW_MS, expired=False, by=""))
    with closing(HistoryStore(tmp_path, settings)) as store:
        store.write([batch], NOW_MS)
    assert ROWS * settings.max_bytes / store.path.stat().st_size == pytest.approx(2e6, rel=0.1)
