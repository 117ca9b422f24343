"""Measure what the history costs, for docs/internals/history.md.

Two standalone nodes take the same load at once on one core, so that a busy machine slows both alike. One has no
history. The other has a full one, so it deletes a row for each that it writes. The cost is the ratio of their CPU time
per lock, with all threads. It is an overestimate, because each node has half a core but writes at the full rate.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path

import uvloop

from benchmarks.figure import Figure, print_figures
from benchmarks.rawclient import connect_to_leader, owner
from benchmarks.support.cluster import Serving, serving
from ticketing.config.edit import set_values
from ticketing.locks.table.record import LockRecord
from ticketing.node.admin.history import Search
from ticketing.node.admin.recorder import RELEASED, Batch, rows_of
from ticketing.protocol import frames
from ticketing.protocol.decoder import Reply
from ticketing.raft.types import MIB
from ticketing.server.history.store import HistoryStore
from ticketing.server.settings import HistorySettings
from ticketing.units import MS

DAY = 864_000
KEY = b"stock/event-2026/item-%07d"
WORKLOADS = {"a new key for each lock": (64, 10**7), "2,000 callers on 4 keys": (2_000, 4)}


def fill(state: Path, grants: int) -> Iterator[Figure]:
    """Write grants at ten a second until now. The first figure is the file's size."""
    now_ms = time.time_ns() // MS
    with closing(HistoryStore(state, HistorySettings())) as store:
        for first in range(0, grants, 20_000):
            batch = Batch("", now_ms)
            for number in range(first, min(grants, first + 20_000)):
                at_ms, name = now_ms - 100 * (grants - number), "checkout checkout-7d9f8b6c5d-x2k4p 1"
                held = LockRecord(KEY % number, (1 << 50) + number, 0, 1, name, 30, at_ms, 0)
                batch.rows += rows_of(held, at_ms, RELEASED, 1)
            store.write([batch], now_ms)
        store.close()
        yield Figure(f"Size of {grants:,} grants", store.path.stat().st_size / MIB, "MiB")
        searches = {
            "all keys": Search(),
            "one key": Search(KEY % 7),
            "an unknown holder": Search(holder="nobody"),
        }
        for name, search in searches.items():
            trials = []
            for _ in range(3):
                began_ns = time.process_time_ns()
                store.search(search, now_ms)
                trials.append((time.process_time_ns() - began_ns) / MS)
            yield Figure.median(f"CPU to search for {name}", trials, "ms")


def threads_cpu_ns(pid: int) -> tuple[int, int]:
    """Return the CPU time of the event loop, and that of all other threads."""
    used = {
        int(path.parent.name): int(path.read_text().split()[0])
        for path in Path(f"/proc/{pid}/task").glob("*/schedstat")
    }
    return used.pop(pid), sum(used.values())


async def load(node: Serving, callers: int, keys: int, seconds: float) -> tuple[float, float]:
    """Return the node's CPU time per lock, and the percentage of a core that it used outside the event loop."""
    session, numbers = await connect_to_leader(node.addresses, node.token), count(owner() % keys)
    pairs, active, stopping = 0, callers, False

    def acquire() -> None:
        session.send(frames.encode_q(200, 30, owner(), KEY % (next(numbers) % keys)))

    def reply(found: Reply) -> None:
        nonlocal pairs, active
        if found[0] == frames.GRANTED_WAITED:
            session.send(frames.encode_release(found[1], found[4]))
        elif found[0] == frames.RELEASED and stopping:
            active -= 1
        elif found[0] == frames.RELEASED:
            pairs += 1
            acquire()

    session.on_reply = reply
    for _ in range(callers):
        acquire()
    await asyncio.sleep(1.2)  # The node first writes the burst that it has saved up.
    pairs, before = 0, threads_cpu_ns(node.leader.pid)
    await asyncio.sleep(seconds)
    loop_ns, others_ns = (
        now - then for now, then in zip(threads_cpu_ns(node.leader.pid), before, strict=True)
    )
    stopping = True
    async with asyncio.timeout(60):
        while active:
            await asyncio.sleep(0.01)
    session.close()
    return (loop_ns + others_ns) / pairs, others_ns / seconds / 1e7


async def load_both(
    on: Serving, off: Serving, callers: int, keys: int, seconds: float
) -> list[tuple[float, float]]:
    return await asyncio.gather(*(load(node, callers, keys, seconds) for node in (on, off)))


def figures(grants: int, trials: int, seconds: float) -> Iterator[Figure]:
    with serving(1) as on, serving(1) as off:
        on.dev.stop_nodes()
        off.dev.stop_nodes()
        size, *searches = fill(on.leader.file.parent / "state", grants)
        yield from (size, *searches)
        set_values(on.leader.file, {"history.max_mib": max(1, int(size.value))})
        set_values(off.leader.file, {"history.enabled": False})
        on.dev.start_nodes()
        off.dev.start_nodes()
        for node in (on, off):
            for thread in Path(f"/proc/{node.leader.pid}/task").iterdir():
                os.sched_setaffinity(int(thread.name), {max(os.sched_getaffinity(0))})
        for name, shape in WORKLOADS.items():
            runs = [uvloop.run(load_both(on, off, *shape, seconds)) for _ in range(trials)]
            yield Figure.median(f"CPU per lock, on / off, {name}", [a[0] / b[0] for a, b in runs], "")
            yield Figure.median(f"CPU per lock, off, {name}", [b[0] / 1000 for _, b in runs], "µs")
            yield Figure.median(f"The history's thread, {name}", [a[1] for a, _ in runs], "% of a core")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--grants", type=int, default=DAY, help="the size of the history")
    parser.add_argument("--trials", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2)
    options = parser.parse_args()
    print_figures(figures(options.grants, options.trials, options.seconds))


if __name__ == "__main__":
    main()
