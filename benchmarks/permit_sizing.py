"""Measure the memory of a permit that is alone on its key, as `sizing` does for a lock, but on a standalone node."""

from __future__ import annotations

from collections.abc import Iterator

import uvloop

from benchmarks.figure import Figure, print_figures
from benchmarks.rawclient import connect, owner
from benchmarks.sizing import HELD_S, LOCKS, WAIT_S, ask_many, settled_bytes
from benchmarks.support.cluster import Serving, serving
from ticketing.protocol import frames

PERMITS = LOCKS // 8
"""Dicts double, so they have just grown at this size too."""


def permit_frame(number: int) -> bytes:
    return frames.encode_w(WAIT_S, HELD_S, owner(), [b"stock/event-2026/item-%07d" % number], 5, 1, 1)


async def measure(cluster: Serving, count: int) -> Figure:
    before = await settled_bytes(cluster.leader.pid)
    await ask_many(await connect(cluster.addresses[0], cluster.token), count, permit_frame, answered=True)
    grown = await settled_bytes(cluster.leader.pid) - before
    return Figure("Memory per permit or reader", grown / count, "bytes")


def figures(quick: bool) -> Iterator[Figure]:
    with serving(1) as cluster:
        yield uvloop.run(measure(cluster, 2_000 if quick else PERMITS))


if __name__ == "__main__":
    print_figures(figures(quick=False))
