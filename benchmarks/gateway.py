"""The gateway beside etcd's HTTP lock API, and its memory with many waiters: `python -m benchmarks.gateway`.

Both clusters have three nodes and keep their data in memory. One client drives both, in alternating rounds, with a
keep-alive connection per worker. etcd is called at its leader, without authentication, and each worker's lease is
granted beforehand. A pair is therefore two requests on either side.
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import contextlib
import json
import re
import socket
import ssl
import statistics
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import uvloop

from benchmarks.figure import Figure, print_figures
from benchmarks.support.cluster import serving
from benchmarks.systems.etcd import Etcd
from benchmarks.systems.processes import (
    HOST,
    ServerProcess,
    free_ports,
    port_answers,
    python_module,
    wait_until,
)
from ticketing.admin.client import call_all
from ticketing.cli.local.cluster import DevCluster
from ticketing.config.directory.create import make_cluster, write_cluster

WORKLOADS = {"1 worker": (1, 1), "64 workers": (64, 64), "4 keys × 16 waiters": (64, 4)}  # noqa: RUF001
"""Workers and keys."""


class HttpClient:
    """A minimal HTTP/1.1 client. A full one would take much of the CPU that it shares with the servers."""

    def __init__(self, port: int, token: str = "") -> None:
        self._port = port
        self._headers = f"Host: {HOST}:{port}\r\nContent-Type: application/json\r\n"
        if token:
            self._headers += f"Authorization: Bearer {token}\r\n"

    async def __aenter__(self) -> HttpClient:
        self._reader, self._writer = await asyncio.open_connection(HOST, self._port)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._writer.transport.abort()

    def encode(self, path: str, **fields: object) -> bytes:
        body = json.dumps(fields)
        return f"POST {path} HTTP/1.1\r\n{self._headers}Content-Length: {len(body)}\r\n\r\n{body}".encode()

    async def post(self, path: str, **fields: object) -> Any:
        self._writer.write(self.encode(path, **fields))
        head = await self._reader.readuntil(b"\r\n\r\n")
        length = re.search(rb"Content-Length: (\d+)", head)
        if length is None or not head.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"{path} failed: {head!r}")
        return json.loads(await self._reader.readexactly(int(length[1])))


Pair = Callable[[], Awaitable[None]]


async def gateway_worker(client: HttpClient, key: str) -> Pair:
    async def pair() -> None:
        grant = await client.post("/v1/acquire", key=key)
        await client.post("/v1/release", key=key, token=grant["token"])

    return pair


async def etcd_worker(client: HttpClient, key: str) -> Pair:
    lease = (await client.post("/v3/lease/grant", TTL=600))["ID"]
    # etcd scans a name's deleted entries until it compacts them, so each round uses new names.
    name = base64.b64encode(key.encode()).decode()

    async def pair() -> None:
        grant = await client.post("/v3/lock/lock", name=name, lease=lease)
        await client.post("/v3/lock/unlock", key=grant["key"])

    return pair


async def pairs_per_second(
    connect: Callable[[], HttpClient],
    worker: Callable[[HttpClient, str], Awaitable[Pair]],
    workload: tuple[int, int],
    seconds: float,
) -> float:
    async def repeat(pair: Pair, until_s: float) -> int:
        count = 0
        while not count or time.monotonic() < until_s:
            await pair()
            count += 1
        return count

    (workers, keys), prefix = workload, time.monotonic_ns()
    async with contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connect()) for _ in range(workers)]
        pairs = await asyncio.gather(
            *(worker(each, f"{prefix}-{n % keys}") for n, each in enumerate(clients))
        )
        await asyncio.gather(*(pair() for pair in pairs))  # warm-up
        started_s = time.monotonic()
        counts = await asyncio.gather(*(repeat(pair, started_s + seconds) for pair in pairs))
        return sum(counts) / (time.monotonic() - started_s)


@contextlib.contextmanager
def gateway(cluster: DevCluster, *options: str) -> Iterator[tuple[int, ServerProcess]]:
    (port,) = free_ports(1)
    addresses = ",".join(node.spec.client for node in cluster.nodes)
    words = ["gateway", "--listen", f"{HOST}:{port}", "--addr", addresses, "--tls", "off", *options]
    process = ServerProcess(python_module("ticketing", *words), cluster.folder / "gateway.log")
    try:
        wait_until(lambda: port_answers(port), "the gateway", [process])
        yield port, process
    finally:
        process.kill()


def throughput(cluster: DevCluster, rounds: int, seconds: float) -> Iterator[Figure]:
    with Etcd() as etcd, gateway(cluster) as (port, _):
        version = etcd.version().partition(",")[0]
        systems = (
            (partial(HttpClient, port, cluster.cluster.client_token), gateway_worker),
            (partial(HttpClient, etcd.ports[etcd.leader()]), etcd_worker),
        )
        for name, workload in WORKLOADS.items():
            rates = [
                [uvloop.run(pairs_per_second(*system, workload, seconds)) for system in systems]
                for _ in range(rounds)
            ]
            ours, theirs = map(statistics.median, zip(*rates, strict=True))
            yield Figure(f"HTTP gateway, {name}", ours, "pairs/s")
            yield Figure(f"HTTP {version}, {name}", theirs, "pairs/s")


def memory(cluster: DevCluster, callers: int, *, tls: bool) -> Figure:
    """Measure a new gateway's peak resident memory once the leader has queued every caller."""
    key, options, context = "HTTPS" if tls else "HTTP", [], None
    if tls:
        home = cluster.folder / "certificates"
        write_cluster(
            make_cluster(cluster.cluster.places, tls=True, permit=False, now_ms=int(time.time() * 1000)), home
        )
        options = ["--cert", str(home / "node-1/tls/node.pem"), "--key", str(home / "node-1/tls/node.key")]
        context = ssl.create_default_context(cafile=home / "ca/ca.pem")

    def all_queued() -> bool:
        replies = call_all(cluster.access(), f"/v1/locks/{key}")
        return any(reply.body and reply.body["waiting"] == callers for reply in replies)

    def call(_: int) -> None:
        sock = sockets.enter_context(socket.create_connection((HOST, port), timeout=30))
        if context is not None:
            sock = sockets.enter_context(context.wrap_socket(sock, server_hostname=HOST))
        sock.sendall(request)

    with gateway(cluster, *options) as (port, process), contextlib.ExitStack() as sockets:
        client = HttpClient(port, cluster.cluster.client_token)
        request = client.encode("/v1/acquire", key=key, wait=250, lease=250)
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(call, range(callers + 1)))  # The first one holds the key.
        wait_until(all_queued, "the waiters", [process])
        kib = int(Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
    return Figure(f"Gateway memory, {callers:,} callers waiting over {key}", kib / 1024, "MiB")


def figures(quick: bool) -> list[Figure]:
    with serving() as (cluster, *_):
        rates = list(throughput(cluster, 1, 0.01) if quick else throughput(cluster, 3, 1.0))
        return [*rates, *(memory(cluster, 20 if quick else 5_000, tls=tls) for tls in (False, True))]


if __name__ == "__main__":
    argparse.ArgumentParser(description=__doc__).parse_args()
    print_figures(figures(quick=False))
