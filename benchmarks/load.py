"""A closed loop: each worker repeats an empty `with` block on its key.

Worker `n` uses key `n % keys`, so with fewer keys than workers every grant is a hand-over. Every run has new client
processes, and new keys, because etcd scans a key's deleted entries until it compacts them.
"""

from __future__ import annotations

import asyncio
import itertools
import multiprocessing
import os
import time
from collections import defaultdict
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection
from typing import Any, Literal, NamedTuple

import uvloop

from benchmarks.figure import percentile
from benchmarks.systems.processes import cpu_ns, die_with_parent
from benchmarks.systems.system import System

WARM_UP_S = 0.2
RESPONSE_S = 60.0
CHANGING_KEYS = 1_000


class Workload(NamedTuple):
    """Threads or tasks share one process and one client. Each process has its own."""

    name: str
    style: Literal["processes", "threads", "tasks"]
    workers: int
    keys: int
    changing: bool = False
    """Each pair has another key than the one before, as the requests of a web server do."""

    def keys_from(self, key: str) -> Iterator[str]:
        """Yield the key of each pair of one worker."""
        return itertools.cycle([f"{key}-{n}" for n in range(CHANGING_KEYS)] if self.changing else [key])


class Tally:
    """One process's results within the measured window."""

    def __init__(self, begin: float, end: float) -> None:
        self.begin, self.end = begin, end
        self.grants: list[tuple[str, float, float]] = []
        """The key, request time and grant time of each."""

    def overtaken(self) -> int:
        """Count the grants in the window that came after the grant of a later request for their key."""
        latest: dict[str, float] = defaultdict(float)
        count = 0
        for key, asked, granted in self.grants:
            count += asked < latest[key] and self.begin <= granted < self.end
            latest[key] = max(latest[key], asked)
        return count


def measure(system: System, client: str, workload: Workload, seconds: float) -> dict[str, float]:
    """Return pairs per second, µs per acquire and µs of CPU time per pair."""
    run = time.monotonic_ns()
    keys = [f"bench-{run}-{number % workload.keys}" for number in range(workload.workers)]
    context = multiprocessing.get_context("fork")
    workers, pipes = [], []
    try:
        for own_keys in [[key] for key in keys] if workload.style == "processes" else [keys]:
            pipe, child_end = context.Pipe()
            workers.append(
                context.Process(target=_work, args=(system, client, workload, own_keys, child_end))
            )
            pipes.append(pipe)
            workers[-1].start()
            child_end.close()
        for pipe in pipes:
            _receive(pipe)
        begin = time.monotonic() + WARM_UP_S
        for pipe in pipes:
            pipe.send(Tally(begin, begin + seconds))
        cpu = []
        for moment in (begin, begin + seconds):
            time.sleep(max(0.0, moment - time.monotonic()))
            cpu.append((cpu_ns(system.pids()), cpu_ns([worker.pid for worker in workers])))
        tallies = [_receive(pipe) for pipe in pipes]
    finally:
        for worker, pipe in zip(workers, pipes, strict=True):
            worker.kill()
            worker.join()
            pipe.close()
    stats = summarize(tallies, *(after - before for before, after in zip(*cpu, strict=True)))
    if workload.style == "tasks" and workload.keys < workload.workers:
        stats["overtaken"] = tallies[0].overtaken()  # Only one thread knows the order of its requests.
    return stats


def summarize(tallies: list[Tally], server_ns: int, client_ns: int) -> dict[str, float]:
    begin, end = tallies[0].begin, tallies[0].end
    grants = [(asked, granted) for tally in tallies for _, asked, granted in tally.grants if granted >= begin]
    pairs = sum(granted < end for _, granted in grants)
    if not pairs:
        raise RuntimeError(f"no pair finished in {end - begin:.1f} s; measure for longer")
    # A wait that outlasts the window counts too, or a starved worker would go unnoticed.
    waits_us = [(granted - asked) * 1e6 for asked, granted in grants]
    stats = {
        "pairs": pairs,
        "rate": pairs / (end - begin),
        "p50_us": percentile(waits_us, 50),
        "p99_us": percentile(waits_us, 99),
        "max_us": max(waits_us),
        "server_cpu_us": server_ns / pairs / 1000,
        "client_cpu_us": client_ns / pairs / 1000,
    }
    return {name: round(value, 1) for name, value in stats.items()}


def _receive(pipe: Connection) -> Any:
    if not pipe.poll(RESPONSE_S):
        raise RuntimeError(f"a worker process did not respond within {RESPONSE_S:.0f} s")
    try:
        return pipe.recv()
    except EOFError:
        raise RuntimeError("a worker process failed; see its traceback above") from None


def _work(system: System, client: str, workload: Workload, keys: list[str], pipe: Connection) -> None:
    die_with_parent()
    if workload.style == "tasks":
        uvloop.run(_work_in_tasks(system, client, workload, keys, pipe))
        return

    def repeat(first: str) -> None:
        own = workload.keys_from(first)
        while (asked := time.monotonic()) < tally.end:
            with lock(key := next(own)):
                tally.grants.append((key, asked, time.monotonic()))

    with system.blocking(client) as lock, ThreadPoolExecutor(len(keys)) as threads:
        with lock(f"first-{os.getpid()}"):
            pipe.send("connected")
        tally = pipe.recv()
        list((threads.map if workload.style == "threads" else map)(repeat, keys))
        pipe.send(tally)


async def _work_in_tasks(
    system: System, client: str, workload: Workload, keys: list[str], pipe: Connection
) -> None:
    async def repeat(first: str) -> None:
        own = workload.keys_from(first)
        while (asked := time.monotonic()) < tally.end:
            async with lock(key := next(own)):
                tally.grants.append((key, asked, time.monotonic()))

    async with system.asynchronous(client) as lock:
        async with lock(f"first-{os.getpid()}"):
            pipe.send("connected")
        tally = pipe.recv()
        await asyncio.gather(*map(repeat, keys))
        pipe.send(tally)
