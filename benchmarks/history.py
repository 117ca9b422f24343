"""Measure what the history costs, for design/history.md.

Three nodes start with a full history, so they delete a row for each that they write. They serve a sale during an
export, the sale alone, and then the peak load. They repeat the last two with the history turned off. The CPU times
hold on a busy machine too, but the rates and the latencies need an idle one.
"""

from __future__ import annotations

import argparse
import asyncio
import re
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing
from functools import partial
from itertools import count
from pathlib import Path

import uvloop

from benchmarks.figure import Figure, print_figures
from benchmarks.rawclient import connect_to_leader, owner
from benchmarks.support.cluster import Serving, serving
from ticketing.config.edit import set_values
from ticketing.locks.commands import ChangeOwner
from ticketing.locks.table.record import LockRecord
from ticketing.locks.token_names import holder_label
from ticketing.node.admin.history import Search
from ticketing.node.admin.recorder import QUEUE_MAX, Batch
from ticketing.protocol import frames
from ticketing.protocol.decoder import Reply
from ticketing.raft.types import MIB
from ticketing.server.history.store import FOLDER, HistoryStore
from ticketing.server.settings import HistorySettings
from ticketing.units import MS

KEY = b"stock/event-2026/item-%07d"
SALE_PER_S = 2_400
CALLERS = 64


def fill(state: Path, grants: int) -> Iterator[Figure]:
    """Write grants at ten a second until now. The first figure is the file's size."""
    now_ms = time.time_ns() // MS
    with closing(HistoryStore(state, HistorySettings())) as store:
        for first in range(0, grants, 20_000):
            batch = Batch("", now_ms)
            for number in range(first, min(grants, first + 20_000)):
                at_ms = now_ms - 100 * (grants - number)
                name = holder_label("checkout checkout-7d9f8b6c5d-x2k4p 1", "", f"order {number:07}")
                held = LockRecord(KEY % number, (1 << 50) + number, 0, 1, name, 30, at_ms, 0)
                batch.ends.append((held, 0, held.token + 1, ChangeOwner(held.key, held.token, wall_ms=at_ms)))
            store.write([batch], now_ms)
        store.close()
        yield Figure(f"Size of {grants:,} grants", store.path.stat().st_size / MIB, "MiB")
        searches = {
            "one key": Search(KEY % 7),
            "one note": Search(note="0000007"),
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


class Load:
    """Takes and releases a new key each time: at a fixed rate, or else as fast as `CALLERS` callers can."""

    def __init__(self, cluster: Serving, per_s: int | None) -> None:
        self._cluster, self._per_s = cluster, per_s
        self._numbers = count(owner() % 10**7)
        self._sent_s: dict[bytes, float] = {}
        self._waits_ms: list[float] = []

    async def measure(self, name: str, period: Callable[[], Awaitable[object]], trials: int) -> list[Figure]:
        """Measure while `period` runs, once for each trial."""
        self._session = await connect_to_leader(self._cluster.addresses, self._cluster.token)
        self._session.on_reply = self._reply
        sender = asyncio.create_task(self._send())
        # The peak is measured once the history's queue is full.
        while len(self._waits_ms) < (self._per_s or 2 * QUEUE_MAX):
            await asyncio.sleep(0.1)
        runs = [await self._trial(period) for _ in range(trials)]
        sender.cancel()
        self._session.close()
        return [
            Figure.median(f"{name}: {same[0].name}", [each.value for each in same], same[0].unit)
            for same in zip(*runs, strict=True)
        ]

    async def _trial(self, period: Callable[[], Awaitable[object]]) -> list[Figure]:
        self._waits_ms, began_s, before = [], time.monotonic(), self._cpu_ns()
        await period()
        seconds, locks = time.monotonic() - began_s, len(self._waits_ms)
        loop_ns, others_ns = (now - then for now, then in zip(self._cpu_ns(), before, strict=True))
        return [
            Figure("rate", locks / seconds, "locks/s"),
            Figure("p99 of an acquire", statistics.quantiles(self._waits_ms, n=100)[-1], "ms"),
            Figure("a node's event loop", loop_ns / locks / 1000, "µs per lock"),
            Figure("a node's other threads", others_ns / seconds / 1e7, "% of a core"),
        ]

    def _cpu_ns(self) -> list[float]:
        used = [threads_cpu_ns(node.pid) for node in self._cluster.dev.nodes]
        return [statistics.mean(each) for each in zip(*used, strict=True)]

    async def _send(self) -> None:
        began_s = time.monotonic()
        for number in count() if self._per_s else range(CALLERS):
            if self._per_s and (early_s := began_s + number / self._per_s - time.monotonic()) > 0:
                await asyncio.sleep(max(early_s, 0.005))
            self._acquire()

    def _acquire(self) -> None:
        key = KEY % next(self._numbers)
        self._sent_s[key] = time.monotonic()
        self._session.send(frames.encode_q(200, 30, owner(), key))

    def _reply(self, found: Reply) -> None:
        if found[0] == frames.GRANTED_WAITED:
            self._waits_ms.append(1000 * (time.monotonic() - self._sent_s.pop(found[4])))
            self._session.send(frames.encode_release(found[1], found[4]))
        elif found[0] == frames.RELEASED and not self._per_s:
            self._acquire()


def export(cluster: Serving) -> list[Figure]:
    """Run `locks history --export csv`, and discard the rows."""
    root, began_s, peak_kib = cluster.leader.file.parent.parent, time.monotonic(), 0
    command = [sys.executable, "-m", "ticketing", "locks", "history", "--export", "csv", "--config", root]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        while process.poll() is None:
            if found := re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                peak_kib, cpu_ns = int(found[1]), sum(threads_cpu_ns(process.pid))
            time.sleep(0.2)
        remarks = process.stderr.read()
    assert process.returncode == 0, remarks
    return [
        Figure("Export: rows", int(re.search(r"exported (\S+)", remarks)[1].replace(",", ""))),
        Figure("Export: time", time.monotonic() - began_s, "s"),
        Figure("Export: the command's CPU", cpu_ns / 1e9, "s"),
        Figure("Export: the command's memory", peak_kib / 1024, "MiB"),
    ]


def figures(grants: int, trials: int, seconds: float) -> Iterator[Figure]:
    with serving() as cluster:
        dev, pause, exported = cluster.dev, partial(asyncio.sleep, seconds), []

        async def exporting() -> None:
            exported.extend(await asyncio.to_thread(export, cluster))

        dev.stop_nodes()
        first, *others = (node.file.parent / "state" for node in dev.nodes)
        size, *searches = fill(first, grants)
        yield from (size, *searches)
        for state in others:
            shutil.copytree(first / FOLDER, state / FOLDER, dirs_exist_ok=True)
        for mode in ("on", "off"):
            for node in dev.nodes:
                set_values(
                    node.file, {"history.max_mib": int(size.value) + 1, "history.enabled": mode == "on"}
                )
                node.start()
            dev.wait_for(dev.view, "the election of a leader")
            if mode == "on":
                yield from uvloop.run(
                    Load(cluster, SALE_PER_S).measure("Sale during an export", exporting, 1)
                )
                yield from exported
            for name, per_s in (("Sale", SALE_PER_S), ("Peak", None)):
                yield from uvloop.run(Load(cluster, per_s).measure(f"{name}, history {mode}", pause, trials))
            dev.stop_nodes()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--grants", type=int, default=1_000_000, help="the size of the history")
    parser.add_argument("--trials", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=2)
    options = parser.parse_args()
    print_figures(figures(options.grants, options.trials, options.seconds))


if __name__ == "__main__":
    main()
