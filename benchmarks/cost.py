"""Compare the servers' CPU time for uncontended locks with that of an older tree.

Both clusters run at the same time under the same fixed load, so that changes in machine speed affect both alike.
"""

import argparse
import asyncio
import contextlib
import statistics
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from random import Random

import uvloop

from benchmarks.operations.plan import pool_and_pause
from benchmarks.rawclient import RawSession, connect, owner
from benchmarks.systems.processes import cpu_ns
from tests.support.cluster import PROJECT, Cluster, NodeProcess, checkout
from tests.support.releases import LAST_RELEASE
from ticketing.protocol import frames
from ticketing.protocol.decoder import Reply

TICK_S = 0.01
WARM_UP_S = 2
WITHIN_S = 120


class Load:
    """Takes and releases locks on one cluster."""

    def __init__(self, cluster: Cluster, session: RawSession) -> None:
        self._pids = [node.pid for node in cluster.nodes]
        self._session = session
        self._open = 0
        self._done: asyncio.Future[None] | None = None
        session.on_reply = self._on_reply
        session.send(frames.encode_hello(b"checkout shop-7d9c5b6f4-8a1f2 400123"))

    def cpu_ns(self) -> int:
        """Return the CPU time of all nodes with all their threads."""
        return cpu_ns(self._pids)

    def pairs(self, keys: list[bytes]) -> asyncio.Future[None]:
        """Acquire these keys at once, and release each when it is granted."""
        self._open, self._done = len(keys), asyncio.get_running_loop().create_future()
        now_us = time.monotonic_ns() // 1_000
        for key in keys:
            self._session.send(frames.encode_w(30, 30, owner(), [key], 0, now_us, now_us, frames.NO_OPTIONS))
        return self._done

    def _on_reply(self, reply: Reply) -> None:
        assert self._done is not None
        if reply[0] in frames.GRANT_HEADERS:
            self._session.send(frames.encode_release(reply[1], reply[-1]))
        elif reply[0] == frames.RELEASED:
            self._open -= 1
            if not self._open:
                self._done.set_result(None)
        else:
            self._done.set_exception(RuntimeError(f"a node refused a request: {reply}"))


async def add_controls(leader: NodeProcess, count: int) -> None:
    for number in range(count):
        for change in pool_and_pause(number):
            await leader.admin_request("POST", "/v1/controls", change)


async def ratio_of(programs: Sequence[Path], options: argparse.Namespace) -> float:
    """Run new clusters, because a process keeps a speed of its own. Return the second's CPU time over the first's."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        clusters = [Cluster(Path(folder, str(at)), program=program) for at, program in enumerate(programs)]
        for cluster in clusters:
            stack.callback(cluster.end)
            cluster.start()
        loads = []
        for cluster in clusters:
            leader = await cluster.wait_healthy(WITHIN_S)
            if cluster is clusters[-1]:
                await add_controls(leader, options.controls)
            session = await connect(leader.client, cluster.token, leader.tls())
            stack.callback(session.close)
            loads.append(Load(cluster, session))
        await drive(loads, options.rate, WARM_UP_S * options.rate, options.keys)
        before_ns, began_s = [load.cpu_ns() for load in loads], time.monotonic()
        await drive(loads, options.rate, options.pairs, options.keys)
        old_us, new_us = (
            (load.cpu_ns() - start_ns) / options.pairs / 1_000
            for load, start_ns in zip(loads, before_ns, strict=True)
        )
    rate = options.pairs / (time.monotonic() - began_s)
    print(
        f"{rate:,.0f} pairs a second: {old_us:.1f} µs before, {new_us:.1f} µs now, {new_us / old_us:.3f}",
        flush=True,
    )
    return new_us / old_us


async def drive(loads: list[Load], rate: int, pairs: int, keys: int) -> None:
    """Send the same requests to each cluster in each tick. A slow machine delays both alike."""
    step, draw = max(1, round(rate * TICK_S)), Random(pairs)
    for _ in range(pairs // step):
        next_s = time.monotonic() + TICK_S
        names = [b"stock/event-2026/item-%07d" % number for number in draw.sample(range(keys), step)]
        async with asyncio.timeout(WITHIN_S):
            await asyncio.gather(*(load.pairs(names) for load in draw.sample(loads, len(loads))))
        await asyncio.sleep(next_s - time.monotonic())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--before", type=Path, help="the other tree; default: the last release, not compiled")
    parser.add_argument("--rate", type=int, default=2_000, help="pairs a second on each cluster, at most")
    parser.add_argument("--pairs", type=int, default=300_000, help="acquires and releases in each round")
    parser.add_argument("--keys", type=int, default=200, help="the history indexes keys that recur often")
    parser.add_argument(
        "--controls", type=int, default=0, help="pools, and as many pauses, in this tree only"
    )
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    if options.keys < options.rate * TICK_S:
        parser.error(f"this rate needs --keys {options.rate * TICK_S:.0f} or more, or calls would wait")
    programs = (options.before or checkout(LAST_RELEASE)).resolve(), PROJECT
    ratios = [uvloop.run(ratio_of(programs, options)) for _ in range(options.rounds)]
    print(f"Ratio: {statistics.median(ratios):.3f} ({min(ratios):.3f} to {max(ratios):.3f})")


if __name__ == "__main__":
    main()
