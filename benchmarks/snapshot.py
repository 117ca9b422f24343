"""Measure the duration of a snapshot of a million locks, and the delays that it causes for clients.

`rejoin` kills and restarts a follower. `lag` pauses one until the log has moved on, so that it must also free its
old state. A client acquires and releases every 10 ms throughout.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import uvloop

from benchmarks.figure import Figure, print_figures
from benchmarks.rawclient import RawSession, connect_to_leader, frames, owner
from benchmarks.sizing import HELD_S, ask_many
from benchmarks.support.loop_watch import LoopWatch
from benchmarks.throughput import Load
from ticketing.cli.local.cluster import DevCluster, DevNode
from ticketing.protocol.decoder import Reply

KEYS_FREE = 100
"""Keys left below the key limit for that client."""
INTERVAL_S = 0.01
POLL_S = 0.2
WITHIN_S = 120.0
LAG_BYTES = 40 * 1024 * 1024
"""The log written while the follower is paused: more than twice the retained amount."""
PAIR_BYTES = 130
"""A lower bound on the log bytes per pair."""
LAG_WORKERS = 64
LOCKS = 1_000_000 - KEYS_FREE - LAG_WORKERS


class Probe:
    """A client that acquires and releases at a low, steady rate."""

    def __init__(self, session: RawSession) -> None:
        self.latencies: list[float] = []
        self._session = session
        self._asked: dict[int, float] = {}
        session.on_reply = self._reply

    async def run(self) -> None:
        number = 0
        while True:
            number += 1
            asked = owner()
            self._asked[asked] = time.perf_counter()
            self._session.send(frames.encode_q(200, 30, asked, b"probe-%d" % (number % KEYS_FREE)))
            await asyncio.sleep(INTERVAL_S)

    async def finish(self) -> None:
        """Wait for open requests, so that no key stays held for the next measurement."""
        async with asyncio.timeout(WITHIN_S):
            while self._asked:
                await asyncio.sleep(INTERVAL_S)

    def _reply(self, reply: Reply) -> None:
        op, token, ident, _waited, key = reply
        if op == frames.GRANTED_WAITED:
            self.latencies.append(time.perf_counter() - self._asked.pop(ident))
            self._session.send(frames.encode_release(token, key))


class LoadedCluster:
    """A cluster with its locks."""

    def __init__(self, cluster: DevCluster, count: int) -> None:
        self.cluster = cluster
        self.count = count
        self.addresses = [node.spec.client for node in cluster.nodes]
        self.token = cluster.cluster.client_token
        self.session: RawSession

    async def fill(self) -> None:
        self.session = await connect_to_leader(self.addresses, self.token)
        await ask_many(
            self.session,
            self.count,
            lambda number: frames.encode_q(0, HELD_S, owner(), b"stock/event-2026/item-%07d" % number),
            answered=True,
        )

    def follower(self) -> DevNode:
        """Return any follower."""
        return next(node for node in self.cluster.nodes if node.spec.client != self.session.ready.result())

    async def until(self, node: DevNode, ready: Callable[[dict[str, Any]], bool]) -> float:
        """Return the seconds until the node's status satisfies `ready`."""
        began = time.perf_counter()
        async with asyncio.timeout(WITHIN_S):
            while True:
                facts = (await asyncio.to_thread(self.cluster.statuses)).get(node.name)
                if facts is not None and ready(facts):
                    return time.perf_counter() - began
                await asyncio.sleep(POLL_S)

    def has_all(self, facts: dict[str, Any]) -> bool:
        """Whether a voter has the whole state."""
        return (
            facts["locks"] is not None
            and facts["locks"]["held"] >= self.count
            and facts["role"] == "follower"
        )


@contextlib.asynccontextmanager
async def probing(loaded: LoadedCluster) -> AsyncIterator[Probe]:
    session = await connect_to_leader(loaded.addresses, loaded.token)
    probe = Probe(session)
    running = asyncio.create_task(probe.run())
    try:
        yield probe
        running.cancel()
        await probe.finish()
    finally:
        running.cancel()
        session.close()


async def rejoin(loaded: LoadedCluster) -> Figure:
    node = loaded.follower()
    node.send(signal.SIGKILL)
    assert node.process is not None
    await asyncio.to_thread(node.process.wait)
    node.start()
    return Figure(
        f"Restarted follower votes again, {loaded.count:,} locks",
        await loaded.until(node, loaded.has_all),
        "s",
    )


async def lag(loaded: LoadedCluster) -> Figure:
    node = loaded.follower()
    node.send(signal.SIGSTOP)
    try:
        session = await connect_to_leader(loaded.addresses, loaded.token)
        load = Load(session, [b"lag-%d" % number for number in range(LAG_WORKERS)])
        for worker in load.workers:
            worker.ask()
        while load.pairs * PAIR_BYTES < LAG_BYTES:
            await asyncio.sleep(POLL_S)
        load.stopping = True
        await asyncio.wait_for(load.idle, 10)
        session.close()
        statuses = await asyncio.to_thread(loaded.cluster.statuses)
        written = max(int(facts["raft"]["last_index"]) for facts in statuses.values())
    finally:
        node.send(signal.SIGCONT)

    def caught_up(facts: dict[str, Any]) -> bool:
        return loaded.has_all(facts) and int(facts["raft"]["applied_index"]) >= written

    took = await loaded.until(node, caught_up)
    installed = node.log.read_text(errors="replace").count("snapshot installed")
    return Figure(f"Paused follower catches up, with {installed} snapshot(s)", took, "s")


async def measure(count: int, *faults: Callable[[LoadedCluster], Awaitable[Figure]]) -> list[Figure]:
    with DevCluster(3) as cluster:
        cluster.wait_for(cluster.view, "the election of a leader")
        loaded = LoadedCluster(cluster, count)
        await loaded.fill()
        rows = []
        for fault in faults:
            with LoopWatch(cluster) as watch:
                await asyncio.to_thread(watch.poll)
                async with probing(loaded) as probe:
                    rows.append(await fault(loaded))
                    await asyncio.sleep(5)  # Include the stalls from freeing memory afterwards.
                await asyncio.to_thread(watch.poll)
            rows.append(Figure("Slowest acquire meanwhile", max(probe.latencies) * 1000, "ms"))
            rows.append(Figure("Elections meanwhile", len(watch.terms) - 1))
            print(f"{fault.__name__} and the preceding 20 s: {watch.summary()}")
        return rows


def figures(quick: bool) -> list[Figure]:
    return uvloop.run(measure(1_000 if quick else LOCKS, rejoin))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--locks", type=int, default=LOCKS)
    print_figures(uvloop.run(measure(parser.parse_args().locks, rejoin, lag)))


if __name__ == "__main__":
    main()
