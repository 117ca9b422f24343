"""The manual's typical grants. Older versions run this file too: given a folder, it fills a history there."""

import itertools
import sys
from contextlib import closing
from pathlib import Path
from random import Random

from ticketing.server.history.store import HistoryStore
from ticketing.server.locks.table.record import Ended, LockRecord
from ticketing.server.locks.token_names import holder_label
from ticketing.server.node.management.recorder import Batch
from ticketing.server.shell.settings import HistorySettings

START_MS, FIRST_TOKEN = 1_800_000_000_000, 1 << 50
NAMES = [f"checkout shop-7d9c5b6f4-{Random(n).randrange(1 << 20):05x} {400_000 + 37 * n}" for n in range(40)]


def batches(per_s):
    """Yield a batch for each second. Each grant has a random key and its own note, and lasts for up to 100 ms."""
    draw, ends = Random(1), []
    for second in itertools.count():
        from_ms, to_ms, first = START_MS + 1_000 * second, START_MS + 1_000 * (second + 1), second * per_s
        for number in range(first, first + per_s):
            key, granted_ms = b"stock/event-2026/item-%07d" % draw.randrange(10**7), number * 1_000 // per_s
            label = holder_label(draw.choice(NAMES), "", f"order {number:07}")
            held = LockRecord(key, FIRST_TOKEN + number, 0, 1, label, 30, START_MS + granted_ms, 0)
            if hasattr(held, "waited_ms"):
                held.waited_ms = 0
            ended_ms = granted_ms + draw.randrange(100)
            next_token = FIRST_TOKEN + max(number, ended_ms * per_s // 1_000) + 1
            ends.append(Ended(held, 0, next_token, START_MS + ended_ms, expired=False, by=""))
        due = sorted((end for end in ends if end.wall_ms < to_ms), key=lambda end: end.wall_ms)
        ends = [end for end in ends if end.wall_ms >= to_ms]
        running = [end.held for end in reversed(ends)]
        yield Batch(str(second), from_ms, str(second + 1), to_ms, due, running, reached_ms=to_ms)


def fill(folder):
    """Write until the file has about the default size limit."""
    with closing(HistoryStore(folder, HistorySettings())) as store:
        for batch in batches(10_000):
            store.write([batch], batch.to_ms)
            if store.path.stat().st_size > HistorySettings().max_bytes - (4 << 20):
                return


if __name__ == "__main__":
    fill(Path(sys.argv[1]))
