"""Fill a history of the default size, and print the CPU time of writing and of searches, without a cluster.

The grants are the manual's typical ones. To fill the file takes minutes, so `--grants` can stop earlier.
With `--copy`, measure instead what copying a full history adds to the waits in a cluster, within four minutes.
"""

import argparse
import statistics
import tempfile
import time
from contextlib import closing
from pathlib import Path

from benchmarks import history_copy
from tests.server.history.random_history import searched
from tests.server.history.sale import FIRST_TOKEN, NAMES, batches
from ticketing.server.history.store import HistoryStore
from ticketing.server.node.management.history import Search
from ticketing.server.shell.settings import HistorySettings

ROUNDS = 3


def fill(store: HistoryStore, per_s: int, grants_max: float) -> int:
    """Write until the file is full, and return the time of its newest grant."""
    grants, cpu_s, now_ms = 0, 0.0, 0
    for batch in batches(per_s):
        before_s, now_ms = time.thread_time(), batch.to_ms
        store.write([batch], now_ms)
        cpu_s += time.thread_time() - before_s
        grants += per_s
        if store.fault:
            raise SystemExit(store.fault)
        if grants >= grants_max or store.path.stat().st_size > 0.99 * HistorySettings().max_bytes:
            break
    store.close()
    size = store.path.stat().st_size
    print(f"{grants:,} grants: {cpu_s / grants * 1e6:.1f} µs of CPU and {size / grants:.1f} bytes for each")
    return now_ms


def time_searches(store: HistoryStore, now_ms: int) -> None:
    (one,) = searched(store, Search(token=FIRST_TOKEN + 1), now_ms).rows
    searches = {
        "The newest events": Search(),
        "A rare key": Search(key=one.key.encode()),
        "A fencing token": Search(token=one.token),
        "A holder, last five minutes": Search(holder=NAMES[3], since_ms=now_ms - 300_000),
        "An absent holder, last five minutes": Search(holder="web-9", since_ms=now_ms - 300_000),
        "A rare note": Search(note=one.note),
        "A rare prefix": Search(prefix=one.key.encode()[:-1]),
        "An absent prefix": Search(prefix=b"stock/event-2026/none"),
    }
    for title, search in searches.items():
        costs_ms = []
        for _ in range(ROUNDS):
            before_s = time.thread_time()
            rows, coverage = searched(store, search, now_ms)
            costs_ms.append((time.thread_time() - before_s) * 1_000)
        cost = f"{statistics.median(costs_ms):.0f} ms ({min(costs_ms):.0f} to {max(costs_ms):.0f})"
        print(f"{title}: {cost}, {len(rows)} rows" + (", stopped early" if coverage.gaps else ""), flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=int, default=10_000, help="grants in each batch")
    parser.add_argument("--grants", type=float, default=float("inf"), help="stop after this many")
    parser.add_argument(
        "--copy", action="store_true", help="measure the waits while a node copies the history"
    )
    parser.add_argument("--rounds", type=int, default=7, help="with --copy; it stops early if time runs out")
    parser.add_argument(
        "--seconds", type=float, default=6, help="with --copy, the length of each measurement"
    )
    options = parser.parse_args()
    if options.copy:
        history_copy.measure(
            int(min(options.grants, history_copy.FULL_GRANTS)), options.rounds, options.seconds
        )
        return
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(HistoryStore(Path(folder), HistorySettings())) as store,
    ):
        time_searches(store, fill(store, options.rate, options.grants))


if __name__ == "__main__":
    main()
