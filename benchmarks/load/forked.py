"""Closed loop with one process per worker, as in a pre-fork web server. Each repeats an empty `with` block."""

from __future__ import annotations

import multiprocessing
import time
from multiprocessing.connection import Connection
from typing import Any

from benchmarks.load.closed import END_S, ClosedLoop
from benchmarks.load.stats import RunStats, summarize
from benchmarks.systems.processes import cpu_ns, die_with_parent
from benchmarks.systems.system import ForkedClient


def run_forked(client: ForkedClient, run: ClosedLoop) -> RunStats:
    """Run the workers in one shared time window. Grant order between processes is not checked."""
    context = multiprocessing.get_context("fork")
    workers, pipes = [], []
    try:
        for number in range(run.workers):
            pipe, child_end = context.Pipe()
            worker = context.Process(target=_work, args=(client, f"bench-{number % run.keys}", child_end))
            worker.start()
            child_end.close()
            workers.append(worker)
            pipes.append(pipe)
        for pipe in pipes:
            _receive(pipe)
        begin = time.monotonic() + run.warm_up_s
        window = (begin, begin + run.seconds)
        for pipe in pipes:
            pipe.send(window)
        cpu = []
        for moment in window:
            time.sleep(max(0.0, moment - time.monotonic()))
            cpu.append((cpu_ns(run.pids), cpu_ns([worker.pid for worker in workers])))
        pairs, waits = zip(*map(_receive, pipes), strict=True)
    finally:
        for worker, pipe in zip(workers, pipes, strict=True):
            worker.kill()
            worker.join()
            pipe.close()
    server_ns, client_ns = (after - before for before, after in zip(*cpu, strict=True))
    latencies = [wait for of_worker in waits for wait in of_worker]
    return summarize(latencies, sum(pairs), run.seconds, server_ns, client_ns, 0)


def _receive(pipe: Connection) -> Any:
    if not pipe.poll(END_S):
        raise RuntimeError(f"a worker process did not respond within {END_S:.0f} s")
    try:
        return pipe.recv()
    except EOFError:
        raise RuntimeError("a worker process failed; see its traceback above") from None


def _work(client: ForkedClient, key: str, pipe: Connection) -> None:
    die_with_parent()
    pairs, waits = 0, []
    with client.connect() as lock:
        pipe.send("connected")
        begin, end = pipe.recv()
        while (asked := time.monotonic()) < end:
            with lock(key):
                granted = time.monotonic()
            if granted >= begin:
                # A wait that outlasts the window counts too, or a starved worker would go unnoticed.
                waits.append(granted - asked)
                pairs += granted < end
    pipe.send((pairs, waits))
