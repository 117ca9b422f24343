"""Measure throughput and the longest loop iteration on a heavily loaded three-node cluster.

Runs alternate between an empty cluster and one with 10,000 idle sessions, 100,000 held locks and 20,000 waiters. Both
run throughout, so the ratios leave out what the load costs while idle; `benchmarks.sizing` measures that.
The idle sessions never read, so they cost only the server. Hand-over is also measured with queues of 20 and 20,000.
"""

from __future__ import annotations

import argparse
import asyncio
import statistics

import uvloop

from benchmarks.figure import Figure, print_figures
from benchmarks.rawclient import connect_to_leader, pairs_per_s
from benchmarks.session_close import open_sessions
from benchmarks.sizing import acquire_frame, ask_many
from benchmarks.support.cluster import Serving, serving

SHALLOW = 20


async def measure(empty: Serving, loaded: Serving, share: float, rounds: int, seconds: float) -> list[Figure]:
    """`share` scales the load."""
    sessions, locks, waiters = (int(count * share) for count in (10_000, 100_000, 20_000))
    idle = await asyncio.to_thread(open_sessions, loaded, sessions)
    session = await connect_to_leader(loaded.addresses, loaded.token)
    await ask_many(session, locks, acquire_frame, answered=True)
    await ask_many(session, waiters, lambda _number: acquire_frame(0), answered=False)
    comparisons = {
        "Own keys, loaded against empty cluster": ((loaded, 64, 64), (empty, 64, 64)),
        "Hand-over, loaded against empty cluster": ((loaded, 64, 4), (empty, 64, 4)),
        f"Hand-over, {waiters:,} waiters against {SHALLOW}": ((empty, waiters, 1), (empty, SHALLOW, 1)),
    }
    found, longest_ms = [], 0.0
    for name, runs in comparisons.items():
        ratios = []
        for _ in range(rounds):
            rates = [await pairs_per_s(one.addresses, one.token, *load, seconds) for one, *load in runs]
            ratios.append(rates[0] / rates[1])
            statuses = (await asyncio.to_thread(loaded.dev.statuses)).values()
            longest_ms = max(longest_ms, *(status.process.longest_turn_cpu_ms or 0 for status in statuses))
        found.append(Figure(name, statistics.median(ratios), "x"))
    for one in (session, *idle):
        one.close()
    return [*found, Figure("Longest iteration of the loaded cluster, CPU time", longest_ms, "ms")]


def figures(quick: bool) -> list[Figure]:
    with serving() as empty, serving() as loaded:
        return uvloop.run(measure(empty, loaded, *((0.002, 1, 0.2) if quick else (1, 2, 2.0))))


if __name__ == "__main__":
    argparse.ArgumentParser(description=__doc__).parse_args()
    print_figures(figures(quick=False))
