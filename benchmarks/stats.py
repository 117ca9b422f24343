"""Print the CPU time and memory of `ticketing locks stats` for one node's history, without a cluster.

The node's part reads and encodes the pages. The command's part decodes each page three times, as for three nodes.
"""

from __future__ import annotations

import argparse
import asyncio
import resource
import tempfile
import time
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import msgspec

from tests.server.history.sale import START_MS, batches
from ticketing.admin.usage.figures import Timeline, figures_of
from ticketing.admin.usage.groups import Groups
from ticketing.admin.usage.reading import read_usage
from ticketing.node.admin.history import Search
from ticketing.node.admin.recorder import Batch
from ticketing.server.history.blocks import SPAN_TOKENS
from ticketing.server.history.database import HistoryDatabase
from ticketing.server.history.store import HistoryStore
from ticketing.server.settings import HistorySettings

KEY_GRANTS = 100_000
BURST, SPREAD = b"burst", b"spread"
"""The grants of the first key follow each other, and those of the second lie evenly among all others."""


def fill(store: HistoryStore, grants: int) -> int:
    """Write copies of one span of typical grants, each with keys of its own. Return the time of the newest grant."""
    first = next(batches(3 * SPAN_TOKENS))
    store.write([Batch("", START_MS, "", START_MS)], START_MS)
    store.close()
    template = next(columns for columns in first.columns() if len(columns[0]) == SPAN_TOKENS)
    tokens, keys, labels, leases, starts, ends, outcomes, next_tokens, details, _, limits = template
    spans, every = grants // SPAN_TOKENS, grants // KEY_GRANTS
    with closing(HistoryDatabase(store.path)) as database, database.db:
        for span in range(spans):
            offset, later_ms, mark = span * SPAN_TOKENS, span * 333, b"%05d" % span
            own, waits = [mark + key[5:] for key in keys], [0] * SPAN_TOKENS
            chosen = [(SPREAD, at) for at in range(-offset % every, SPAN_TOKENS, every)]
            if 0 <= span - spans // 2 <= KEY_GRANTS // SPAN_TOKENS:
                chosen = [(BURST, at) for at in range(SPAN_TOKENS)]
            for key, at in chosen:
                own[at], waits[at] = key, (offset + at) * 7_919 % 60_000
            numbers = [[each + offset for each in column] for column in (tokens, next_tokens)]
            times = [[each + later_ms for each in column] for column in (starts, ends)]
            columns = [numbers[0], own, labels, leases, *times, outcomes, numbers[1], details, waits, limits]
            database.blocks.add([columns])
    return START_MS + spans * 333 + 1_000


class Nodes:
    """Stands for the admin client of three nodes with the same history."""

    access = SimpleNamespace(nodes=[(name, name) for name in "abc"])

    def __init__(self, store: HistoryStore, search: Search, now_ms: int) -> None:
        self._store, self._search, self._now_ms = store, search, now_ms
        self._page = -1, b""
        self.cpu_s = 0.0

    async def call(self, _address: str, _method: str, path: str, **_: object) -> Any:
        if "/usage" not in path:
            return {}
        after = int(dict(parse_qsl(urlsplit(path).query)).get("after", 0))
        if after != self._page[0]:
            before_s = time.process_time()
            self._page = after, msgspec.json.encode(self._store.usage(self._search, after, self._now_ms))
            self.cpu_s += time.process_time() - before_s
        return msgspec.json.decode(self._page[1])


def measure(store: HistoryStore, key: bytes, now_ms: int) -> None:
    nodes: Any = Nodes(store, Search(key=key), now_ms)
    before_s, keys, grants = time.process_time(), 0, 0
    with Groups() as groups:
        window = asyncio.run(read_usage(nodes, {}, groups, now_ms, lambda *_: None)).window
        for name, chunks in groups:
            row = figures_of(name, chunks, window, whole_key=True, timeline=Timeline(window) if key else None)
            keys, grants = keys + 1, grants + row.grants
    command_s = time.process_time() - before_s - nodes.cpu_s
    peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    print(
        f"{key.decode() or 'all'}, {grants:,} grants, {keys:,} keys: {nodes.cpu_s:.2f} s of CPU in a node,"
        f" {command_s:.2f} s in the command; this process has used at most {peak_mib:.0f} MiB",
        flush=True,
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--grants", type=int, default=20_000_000, help="the size of the history")
    parser.add_argument("--all-keys", action="store_true", help="also compute the row of every key")
    options = parser.parse_args()
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(HistoryStore(Path(folder), HistorySettings())) as store,
    ):
        now_ms = fill(store, options.grants)
        print(f"The file has {store.path.stat().st_size >> 20} MiB.")
        measure(store, BURST, now_ms)
        measure(store, SPREAD, now_ms)
        if options.all_keys:
            measure(store, b"", now_ms)


if __name__ == "__main__":
    main()
