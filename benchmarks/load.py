"""A closed loop: each worker takes a lock, releases it, and at once asks for the next.

Every run has new client processes, and new keys, because etcd scans a key's deleted entries until it compacts them.
"""

import asyncio
import itertools
import multiprocessing
import os
import time
from collections.abc import Iterator, Sequence
from multiprocessing.connection import Connection
from typing import Any, Literal, NamedTuple

import uvloop

from benchmarks.figure import percentile
from benchmarks.systems.processes import cpu_ns, die_with_parent
from benchmarks.systems.system import System

RESPONSE_S = 60.0
OWN_KEYS = 1_000
HOLD_S = 0.005
"""How long a holder sleeps in the benchmarks that have no database."""


class Workload(NamedTuple):
    """Tasks share one process and one client. Each process has its own. Nobody contends, and blocks are empty."""

    name: str
    style: Literal["processes", "tasks"]
    workers: int
    warm_up_s: float = 0.5
    """Long enough for busy blocking clients to open their direct connections."""

    def keys(self, prefix: str, worker: int) -> Iterator[str]:
        """Yield the key of each pair of one worker."""
        return (f"{prefix}-{worker}-{number % OWN_KEYS}" for number in itertools.count())


class Grant(NamedTuple):
    """Times are from `time.monotonic`, which all processes share."""

    key: str
    asked: float
    granted: float


def measure(
    system: System, client: str, workload: Workload, seconds: float, leader_pid: int | None = None
) -> dict[str, float]:
    """Return pairs per second, µs per acquire and µs of CPU time per pair, also of the leader if it is named."""
    prefix = f"bench-{time.monotonic_ns()}"
    keys = [workload.keys(prefix, number) for number in range(workload.workers)]
    context = multiprocessing.get_context("fork")
    workers, pipes = [], []
    try:
        for own_keys in [[one] for one in keys] if workload.style == "processes" else [keys]:
            pipe, child_end = context.Pipe()
            workers.append(
                context.Process(target=_work, args=(system, client, workload, own_keys, child_end))
            )
            pipes.append(pipe)
            workers[-1].start()
            child_end.close()
            receive(pipe)  # One at a time: hundreds of TLS handshakes at once can time out on shared cores.
        groups = {"server": system.pids(), "client": [worker.pid for worker in workers]}
        if leader_pid:
            groups = {"leader": [leader_pid]} | groups
        begin = time.monotonic() + workload.warm_up_s
        for pipe in pipes:
            pipe.send(begin + seconds)
        cpu = []
        for moment in (begin, begin + seconds):
            time.sleep(max(0.0, moment - time.monotonic()))
            cpu.append({name: cpu_ns(pids) for name, pids in groups.items()})
        grants = [Grant(*grant) for pipe in pipes for grant in receive(pipe)]
    finally:
        for worker, pipe in zip(workers, pipes, strict=True):
            worker.kill()
            worker.join()
            pipe.close()
    before, after = cpu
    return summarize(grants, begin, seconds, {name: after[name] - before[name] for name in groups})


def summarize(
    grants: Sequence[Grant], begin: float, seconds: float, used_ns: dict[str, int]
) -> dict[str, float]:
    """`used_ns` is the CPU time of each group of processes."""
    pairs = sum(begin <= grant.granted < begin + seconds for grant in grants)
    if not pairs:
        raise RuntimeError(f"no pair finished in {seconds:.1f} s; measure for longer")
    # A wait that outlasts the window counts too, or a starved worker would go unnoticed.
    waits_us = [(granted - asked) * 1e6 for _, asked, granted in grants if granted >= begin]
    stats = {
        "pairs": pairs,
        "rate": pairs / seconds,
        "p50_us": percentile(waits_us, 50),
        "p99_us": percentile(waits_us, 99),
        "max_us": max(waits_us),
        **{f"{name}_cpu_us": used / pairs / 1000 for name, used in used_ns.items()},
    }
    return {name: round(value, 1) for name, value in stats.items()}


def receive(pipe: Connection) -> Any:
    if not pipe.poll(RESPONSE_S):
        raise RuntimeError(f"a worker process did not respond within {RESPONSE_S:.0f} s")
    try:
        return pipe.recv()
    except EOFError:
        raise RuntimeError("a worker process failed; see its traceback above") from None


def _work(
    system: System, client: str, workload: Workload, keys: list[Iterator[str]], pipe: Connection
) -> None:
    die_with_parent()
    os.environ["SSL_CERT_FILE"] = system.ca  # redis-py would load all public CAs for each connection.
    if workload.style == "tasks":
        uvloop.run(_work_in_tasks(system, client, keys, pipe))
        return
    (own,), grants = keys, []
    with system.blocking(client) as lock:
        with lock(next(own)):
            pass
        pipe.send("connected")
        end = pipe.recv()
        while (asked := time.monotonic()) < end:
            with lock(key := next(own)):
                grants.append((key, asked, time.monotonic()))
        pipe.send(grants)
        pipe.recv()  # Stays connected until it is killed, so that its CPU time and its server's can be read.


async def _work_in_tasks(system: System, client: str, keys: list[Iterator[str]], pipe: Connection) -> None:
    grants = []
    connected = asyncio.Barrier(len(keys))

    async def connect(number: int) -> None:
        """Hold all locks at once, so that each task has its connection or lease before the clock starts."""
        async with lock(f"first-{time.monotonic_ns()}-{number}"):
            await connected.wait()

    async def repeat(own: Iterator[str]) -> None:
        while (asked := time.monotonic()) < end:
            async with lock(key := next(own)):
                grants.append((key, asked, time.monotonic()))

    async with system.asynchronous(client) as lock:
        await asyncio.gather(*map(connect, range(len(keys))))
        pipe.send("connected")
        end = pipe.recv()
        await asyncio.gather(*map(repeat, keys))
        pipe.send(grants)
        pipe.recv()
