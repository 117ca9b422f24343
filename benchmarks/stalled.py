"""Request latency of one worker on three nodes while a follower is stopped with SIGSTOP.

Healthy and stalled intervals alternate. Stalling one follower makes the leader rely on the other, which is stalled
next. The slowest request of that second stall shows how long the leader takes to fall back.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import signal
import statistics
import time

import uvloop

from benchmarks.figure import Figure, percentile, print_figures
from benchmarks.rawclient import Load, RawSession, connect_to_leader
from benchmarks.support.cluster import Serving, serving
from ticketing.protocol.decoder import Reply

INTERVAL_S = 0.1


class TimedLoad(Load):
    """One worker. It times releases as well as acquires, because a stall can hit either."""

    def __init__(self, session: RawSession) -> None:
        super().__init__(session, [b"stalled"])
        self._requests_ms: list[float] = []
        self._sent = time.perf_counter()

    def reply(self, reply: Reply) -> None:
        now = time.perf_counter()
        self._requests_ms.append((now - self._sent) * 1000)
        self._sent = now
        super().reply(reply)

    async def interval(self) -> list[float]:
        """Return the latencies of one interval, which lasts until at least two requests have completed."""
        self._requests_ms.clear()
        async with asyncio.timeout(10):
            while len(self._requests_ms) < 2:
                await asyncio.sleep(INTERVAL_S)
        return self._requests_ms.copy()


async def measure(cluster: Serving, repeats: int) -> list[Figure]:
    session = await connect_to_leader(cluster.addresses, cluster.token)
    followers = [node.pid for node in cluster.followers]
    load = TimedLoad(session)
    healthy, stalled, slowest = [], [], []
    for _ in range(repeats):
        await load.interval()  # The follower that stalled last catches up.
        healthy += await load.interval()
        for pid in followers:
            os.kill(pid, signal.SIGSTOP)
            try:
                latencies = await load.interval()
            finally:
                os.kill(pid, signal.SIGCONT)
            stalled += latencies
            await asyncio.sleep(INTERVAL_S / 10)
        slowest.append(max(latencies))
    session.close()
    return [
        Figure("Request p99, healthy followers", percentile(healthy, 99), "ms"),
        Figure("Request p99, one follower stalled", percentile(stalled, 99), "ms"),
        Figure("Slowest request when a follower stalls, median", statistics.median(slowest), "ms"),
    ]


def figures(quick: bool) -> list[Figure]:
    with serving() as cluster:
        return uvloop.run(measure(cluster, 1 if quick else 30))


if __name__ == "__main__":
    argparse.ArgumentParser(description=__doc__).parse_args()
    print_figures(figures(quick=False))
