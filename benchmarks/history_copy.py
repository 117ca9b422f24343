"""Measure what copying a full history adds to the 99th percentile of the waits. `benchmarks.history` runs this.

One cluster serves a steady load. One follower alternates between having the history and copying it, and restarts before
either half of a round. Two clusters at once would hide the cost, because the copy would take processor time from both.
"""

import asyncio
import statistics
import tempfile
import time
from itertools import count
from pathlib import Path

from benchmarks.rawclient import connect, owner
from benchmarks.stats import Filler, serving
from tests.support.cluster import Cluster, NodeProcess
from tests.support.waiting import until, until_async
from ticketing.protocol import frames
from ticketing.protocol.decoder import Reply
from ticketing.protocol.reports.models import HistoryStatus, NodeStatus, parse
from ticketing.server.history.files import FILE, FOLDER

FULL_GRANTS = 18_000_000
"""About what the default size holds."""
RATE = 1_000
TICK_S = 0.002
SETTLE_S = 2.0
WITHIN_S = 60
TOTAL_S = 230
"""No round begins unless it can end within this time from the start."""


async def p99_ms(cluster: Cluster, leader: NodeProcess, seconds: float) -> float:
    """Acquire free keys at `RATE`, without waiting for the replies, and release each when it is granted."""
    session = await connect(leader.client, cluster.token, leader.tls())
    sent_s: dict[bytes, float] = {}
    waits_s: list[float] = []

    def on_reply(reply: Reply) -> None:
        if reply[0] in frames.GRANT_HEADERS:
            waits_s.append(time.monotonic() - sent_s.pop(reply[-1]))
            session.send(frames.encode_release(reply[1], reply[-1]))

    session.on_reply = on_reply
    try:
        began_s, sent = time.monotonic(), 0
        while (now_s := time.monotonic()) < began_s + seconds:
            due, now_us = int((now_s - began_s) * RATE), int(now_s * 1e6)
            for number in range(sent, due):
                key = b"stock/event-2026/item-%07d" % number
                sent_s[key] = now_s
                session.send(frames.encode_w(30, 30, owner(), [key], 0, now_us, now_us, frames.NO_OPTIONS))
            sent = due
            await asyncio.sleep(TICK_S)
        await until(lambda: not sent_s, "every call is granted", WITHIN_S)
    finally:
        session.close()
    return 1_000 * statistics.quantiles(waits_s, n=100)[-1]


async def history_of(node: NodeProcess) -> HistoryStatus:
    return parse(NodeStatus, await node.status()).process.history


async def half_round(cluster: Cluster, node: NodeProcess, seconds: float, *, copying: bool) -> float:
    """Restart a follower with or without its history, and return the 99th percentile."""
    history, aside = node.folder / "state" / FOLDER, node.folder / "full-history"
    node.terminate()
    await node.ended(WITHIN_S)
    if copying:
        aside.mkdir()
        for file in history.iterdir():
            file.rename(aside / file.name)
    elif aside.exists():
        for file in history.iterdir():
            file.unlink()
        for file in aside.iterdir():
            file.rename(history / file.name)
        aside.rmdir()
    node.start()
    leader = await cluster.wait_healthy(WITHIN_S)

    async def is_ready() -> bool:
        found = await history_of(node)
        return bool(found.since_ms) and bool(found.copy.source) == copying

    await asyncio.sleep(SETTLE_S)
    await until_async(is_ready, f"the follower {'copies' if copying else 'has'} the history", WITHIN_S)
    before = await history_of(node)
    found_ms = await p99_ms(cluster, leader, seconds)
    after = await history_of(node)
    if copying and not after.copy.source:
        raise SystemExit("the copy ended during the measurement; give more --grants or fewer --seconds")
    rate = (after.copied_bytes - before.copied_bytes) / seconds / 2**20
    print(f"{'Copying' if copying else 'Not copying'}: p99 {found_ms:.2f} ms, {rate:.1f} MiB/s", flush=True)
    return found_ms


async def ratios_of(cluster: Cluster, rounds: int, seconds: float, deadline_s: float) -> list[float]:
    node = cluster.others(await cluster.wait_healthy(WITHIN_S))[0]
    ratios: list[float] = []
    for number in count(1):
        began_s = time.monotonic()
        without_ms = await half_round(cluster, node, seconds, copying=False)
        ratios.append(await half_round(cluster, node, seconds, copying=True) / without_ms)
        if number == rounds or 2 * time.monotonic() - began_s > deadline_s:
            break
    return ratios


def measure(grants: int, rounds: int, seconds: float) -> None:
    """Print the ratio of the percentiles with and without a copy."""
    deadline_s = time.monotonic() + TOTAL_S
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, FILE)
        Filler(grants, key_grants=grants // 200).fill(path)
        print(f"The history has {grants:,} grants in {path.stat().st_size / 2**20:.0f} MiB", flush=True)
        with serving(path) as cluster:
            ratios = asyncio.run(ratios_of(cluster, rounds, seconds, deadline_s))
    spread = f"{min(ratios):.3f} to {max(ratios):.3f}"
    print(f"Ratio: {statistics.median(ratios):.3f} ({spread}), rounds: {len(ratios)}")
