"""Measure the gateway's throughput over plain HTTP, and its memory with many callers that wait over HTTPS.

One client has a keep-alive connection for each worker, and each worker has its own key.
"""

import asyncio
import contextlib
import json
import re
import socket
import ssl
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import uvloop

from benchmarks.figure import Figure
from benchmarks.support.cluster import serving
from benchmarks.systems.processes import (
    HOST,
    ServerProcess,
    free_ports,
    port_answers,
    python_module,
    wait_until,
)
from ticketing.operate.api_client.client import call_all
from ticketing.operate.config.directory.create import make_cluster, write_cluster
from ticketing.operate.local.cluster import DevCluster

WORKERS = 64


class HttpError(RuntimeError):
    """The gateway responded with an error."""

    def __init__(self, path: str, problem: dict[str, Any]) -> None:
        super().__init__(path, problem)
        self.code: str = problem["code"]


class HttpClient:
    """A minimal HTTP/1.1 client. A full one would take much of the CPU that it shares with the servers."""

    def __init__(self, port: int, token: str) -> None:
        self._port = port
        self._headers = (
            f"Host: {HOST}:{port}\r\nContent-Type: application/json\r\nAuthorization: Bearer {token}\r\n"
        )

    async def __aenter__(self) -> HttpClient:
        self._reader, self._writer = await asyncio.open_connection(HOST, self._port)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._writer.transport.abort()

    @property
    def closed(self) -> bool:
        return self._reader.at_eof() or self._writer.is_closing()

    def encode(self, path: str, **fields: object) -> bytes:
        body = json.dumps(fields)
        return f"POST {path} HTTP/1.1\r\n{self._headers}Content-Length: {len(body)}\r\n\r\n{body}".encode()

    async def post(self, path: str, **fields: object) -> Any:
        self._writer.write(self.encode(path, **fields))
        head = await self._reader.readuntil(b"\r\n\r\n")
        length = re.search(rb"Content-Length: (\d+)", head)
        if length is None:
            raise RuntimeError(f"{path} failed: {head!r}")
        body = json.loads(await self._reader.readexactly(int(length[1])))
        if not head.startswith(b"HTTP/1.1 200"):
            raise HttpError(path, body)
        return body


async def pairs_per_second(port: int, token: str, seconds: float) -> float:
    async def repeat(client: HttpClient, key: str, until_s: float) -> int:
        count = 0
        while not count or time.monotonic() < until_s:
            grant = await client.post("/v1/acquire", key=key)
            await client.post("/v1/release", key=key, token=grant["token"])
            count += 1
        return count

    async def rate(length_s: float) -> float:
        began = time.monotonic()
        counts = await asyncio.gather(
            *(repeat(each, f"key-{n}", began + length_s) for n, each in enumerate(clients))
        )
        return sum(counts) / (time.monotonic() - began)

    async with contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(HttpClient(port, token)) for _ in range(WORKERS)]
        await rate(0)  # warm-up
        return await rate(seconds)


@contextlib.contextmanager
def gateway(
    addresses: Iterable[str], folder: Path, *options: str, tls: str = "off"
) -> Iterator[tuple[int, ServerProcess]]:
    (port,) = free_ports(1)
    words = ["gateway", "--listen", f"{HOST}:{port}", "--addr", ",".join(addresses), "--tls", tls, *options]
    process = ServerProcess(python_module("ticketing", *words), folder / "gateway.log")
    try:
        wait_until(lambda: port_answers(port), "the gateway", [process])
        yield port, process
    finally:
        process.kill()


def throughput(cluster: DevCluster, rounds: int, seconds: float) -> Figure:
    with gateway((node.spec.client for node in cluster.nodes), cluster.folder) as (port, _):
        rates = [
            uvloop.run(pairs_per_second(port, cluster.cluster.client_token, seconds)) for _ in range(rounds)
        ]
    return Figure.median(f"The gateway serves {WORKERS} workers over HTTP", rates, "pairs/s")


def memory(cluster: DevCluster, callers: int) -> Figure:
    """Measure a new gateway's peak resident memory once the leader has queued every caller."""
    key, home = "sale", cluster.folder / "certificates"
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
        sockets.enter_context(context.wrap_socket(sock, server_hostname=HOST)).sendall(request)

    addresses = (node.spec.client for node in cluster.nodes)
    with gateway(addresses, cluster.folder, *options) as (port, process), contextlib.ExitStack() as sockets:
        client = HttpClient(port, cluster.cluster.client_token)
        request = client.encode("/v1/acquire", key=key, wait=250, lease=250)
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(call, range(callers + 1)))  # The first one holds the key.
        wait_until(all_queued, "the waiters", [process])
        kib = int(Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2].split()[0])
    return Figure(f"Its memory while {callers:,} callers wait over HTTPS", kib / 1024, "MiB")


def figures(quick: bool) -> list[Figure]:
    with serving() as (cluster, *_):
        return [
            throughput(cluster, *((1, 0.1) if quick else (3, 3.0))),
            memory(cluster, 20 if quick else 2_000),
        ]
