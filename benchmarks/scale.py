"""Measure throughput and the longest loop iteration on a heavily loaded three-node cluster.

Runs alternate between an empty cluster and one with 10,000 idle sessions, 100,000 held locks and 20,000 waiters.
The idle sessions never read, so they cost only the server. Hand-over is then measured with queues of 20 and 20,000.
"""

from __future__ import annotations

import argparse
import asyncio
import socket
import statistics
from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

import uvloop

from benchmarks.figure import Figure
from benchmarks.rawclient import RawSession, connect_to_leader, frames, owner
from benchmarks.session_close import open_sessions
from benchmarks.sizing import HELD_S, WAIT_S, ask_many
from benchmarks.tables import table
from benchmarks.throughput import WARM_UP_S, Load
from ticketing.cli.local.cluster import DevCluster
from ticketing.protocol.decoder import Reply

T = TypeVar("T")
WORKERS = 64
SHARED_KEYS = 4
SHALLOW = 20
RELEASED_AT_ONCE = 2_000
SETTLE_S = 0.5


class Size(NamedTuple):
    """The size of the background load."""

    sessions: int
    locks: int
    waiters: int


FULL_SIZE = Size(10_000, 100_000, 20_000)


class BackgroundLoad:
    """Idle sessions, held locks and waiters on one key."""

    def __init__(self, addresses: list[str], token: str, size: Size) -> None:
        self._addresses = addresses
        self._token = token
        self._size = size
        self._idle: list[socket.socket] = []
        self._holder: RawSession | None = None
        self._waiting: RawSession | None = None
        self._tokens: list[tuple[int, bytes]] = []

    async def load(self) -> None:
        self._holder = holder = await connect_to_leader(self._addresses, self._token)
        leader = holder.ready.result()
        assert leader is not None
        self._idle = await asyncio.to_thread(open_sessions, leader, self._token, self._size.sessions)
        await self._hold(holder)
        self._waiting = waiting = await connect_to_leader(self._addresses, self._token)
        await ask_many(
            waiting,
            self._size.waiters,
            lambda _number: frames.encode_q(WAIT_S, HELD_S, owner(), b"ballast-0000000"),
            answered=False,
        )

    async def _hold(self, holder: RawSession) -> None:
        def frame(number: int) -> bytes:
            return frames.encode_q(0, HELD_S, owner(), b"ballast-%07d" % number)

        def granted(reply: Reply) -> None:
            self._tokens.append((reply[1], reply[4]))

        await ask_many(holder, self._size.locks, frame, answered=True, granted=granted)

    async def unload(self) -> None:
        """Remove the load. The contended key is released last, when it has no waiters left."""
        assert self._holder is not None
        assert self._waiting is not None
        self._waiting.close()
        for idle in self._idle:
            idle.close()
        self._idle.clear()
        loop = asyncio.get_running_loop()
        while self._tokens:
            released = self._tokens[-RELEASED_AT_ONCE:]
            del self._tokens[-RELEASED_AT_ONCE:]
            left = len(released)
            done: asyncio.Future[None] = loop.create_future()

            def reply(reply: Reply, done: asyncio.Future[None] = done) -> None:
                nonlocal left
                if reply[0] != frames.RELEASED:
                    raise RuntimeError(f"the leader changed or a lease expired: {reply!r}")
                left -= 1
                if not left:
                    done.set_result(None)

            self._holder.on_reply = reply
            for token, key in released:
                self._holder.send(frames.encode_release(token, key))
            await asyncio.wait_for(done, 30)
        self._holder.close()
        await asyncio.sleep(SETTLE_S)


async def pairs_per_s(addresses: list[str], token: str, workers: int, keys: int, seconds: float) -> float:
    """Measure throughput on new keys, because an earlier run may have left some held."""
    session = await connect_to_leader(addresses, token)
    run = owner()
    load = Load(session, [b"bench-%d-%d" % (run, number % keys) for number in range(workers)])
    for worker in load.workers:
        worker.ask()
    await asyncio.sleep(min(WARM_UP_S, seconds))
    loop = asyncio.get_running_loop()
    pairs, began = load.pairs, loop.time()
    await asyncio.sleep(seconds)
    rate = (load.pairs - pairs) / (loop.time() - began)
    session.close()
    await asyncio.sleep(min(SETTLE_S, seconds))
    return rate


async def measure(cluster: DevCluster, size: Size, rounds: int, seconds: float) -> list[Figure]:
    addresses = [node.spec.client for node in cluster.nodes]
    token = cluster.cluster.client_token
    background = BackgroundLoad(addresses, token, size)

    async def own_keys() -> float:
        return await pairs_per_s(addresses, token, WORKERS, WORKERS, seconds)

    async def hand_over() -> float:
        return await pairs_per_s(addresses, token, WORKERS, SHARED_KEYS, seconds)

    workloads: dict[str, Callable[[], Awaitable[float]]] = {
        "Own keys": own_keys,
        "Hand-over": hand_over,
    }
    rates: dict[tuple[str, bool], list[float]] = {}
    deep: dict[int, list[float]] = {}
    longest_ms = 0.0

    async def watched(run: Awaitable[T]) -> T:
        nonlocal longest_ms
        result = await run
        for status in (await asyncio.to_thread(cluster.statuses)).values():
            longest_ms = max(longest_ms, status["process"]["longest_turn_cpu_ms"])
        return result

    for _ in range(rounds):
        for loaded, change in ((False, background.load), (True, background.unload)):
            for name, run in workloads.items():
                rates.setdefault((name, loaded), []).append(await watched(run()))
            await watched(change())
        for depth in (SHALLOW, size.waiters):
            deep.setdefault(depth, []).append(await watched(pairs_per_s(addresses, token, depth, 1, seconds)))
    median = statistics.median
    return [
        *(
            Figure(
                f"{name}, loaded against empty cluster",
                median(rates[name, True]) / median(rates[name, False]),
                "x",
            )
            for name in workloads
        ),
        Figure(
            f"Hand-over, {size.waiters:,} waiters against {SHALLOW}",
            median(deep[size.waiters]) / median(deep[SHALLOW]),
            "x",
        ),
        Figure("Longest iteration of the loaded cluster, CPU time", longest_ms, "ms"),
    ]


def run_cluster(size: Size, rounds: int, seconds: float) -> list[Figure]:
    with DevCluster(3) as cluster:
        cluster.wait_for(cluster.view, "the election of a leader")
        return uvloop.run(measure(cluster, size, rounds, seconds))


def figures(quick: bool) -> list[Figure]:
    return run_cluster(Size(20, 100, 40), 1, 0.2) if quick else run_cluster(FULL_SIZE, 1, 3.0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--sessions", type=int, default=FULL_SIZE.sessions)
    parser.add_argument("--locks", type=int, default=FULL_SIZE.locks)
    parser.add_argument("--waiters", type=int, default=FULL_SIZE.waiters)
    parser.add_argument("--rounds", type=int, default=2, help="number of empty and loaded runs")
    parser.add_argument("--seconds", type=float, default=2.0, help="measured time of each run")
    wanted = parser.parse_args()
    size = Size(wanted.sessions, wanted.locks, wanted.waiters)
    results = run_cluster(size, wanted.rounds, wanted.seconds)
    print(table(("figure", "value"), [[each.name, f"{each.value:.2f} {each.unit}"] for each in results]))


if __name__ == "__main__":
    main()
