"""The product, and its clients: `lock()`, `acquire()`, and a bare socket that shows what a client could reach."""

from __future__ import annotations

import contextlib
import ssl
import time
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path
from typing import ClassVar

from benchmarks.rawclient import bare_socket, open_socket
from benchmarks.systems.processes import PROJECT, free_ports, python_module, wait_until
from benchmarks.systems.system import LEASE_S, LockFactory, System
from tests.compiled.runs import COMPILED
from ticketing import TicketBroker
from ticketing.config.directory.create import make_cluster, write_cluster
from ticketing.inputs.layout import CLUSTER_FOLDER, NODE_FILE
from ticketing.node.settings import NodeSpec

LOCK, ACQUIRE, SOCKET = "`lock()`", "`acquire()`", "bare socket"
UNCONFIRMED = "`lock(confirm_release=False)`"


class ThreeNodes(System):
    """Three nodes, plain TCP."""

    name = "cluster"
    title = "ticketing, 3 nodes"
    nodes: ClassVar[int] = 3
    tls: ClassVar[bool] = False
    sources: ClassVar[Path] = PROJECT

    def start(self) -> None:
        ports = iter(free_ports(3 * self.nodes))
        specs = []
        for number, host in enumerate(self.hosts[: self.nodes], start=1):
            client, peer, admin = (f"{host}:{next(ports)}" for _ in range(3))
            specs.append(NodeSpec(f"node-{number}", client, peer if self.nodes > 1 else "", admin))
        cluster = make_cluster(specs, tls=self.tls, permit=True, now_ms=time.time_ns() // 1_000_000)
        home = self.folder / CLUSTER_FOLDER
        write_cluster(cluster, home)
        self.addresses, self.token = [spec.client for spec in specs], cluster.client_token
        self._ca = str(home / "ca" / "ca.pem") if self.tls else None
        self.tls_context = ssl.create_default_context(cafile=self._ca) if self.tls else None
        for spec in specs:
            config = str(home / spec.name / NODE_FILE)
            self.run(*python_module("ticketing", "node", "start", "--config", config), sources=self.sources)
        wait_until(lambda: self.leader() is not None, self.title, self.processes)

    def leader(self) -> int | None:
        """Return the index of the leader, if all nodes name the same one."""
        named = set()
        for address in self.addresses:
            try:
                session, leader = open_socket(address, self.token, self.tls_context)
            except OSError:
                return None
            session.close()
            named.add(leader)
        return self.addresses.index(leader) if leader and len(named) == 1 else None

    def _broker(self) -> TicketBroker:
        return TicketBroker(self.addresses, token=self.token, tls=self._ca or "off")

    @contextlib.contextmanager
    def blocking(self, client: str) -> Iterator[LockFactory]:
        if client == SOCKET:
            with bare_socket(self.addresses[self.leader()], self.token) as lock:
                yield lock
        else:
            with self._broker() as broker:
                yield partial(broker.lock, lease=LEASE_S, confirm_release=client != UNCONFIRMED)

    @contextlib.asynccontextmanager
    async def asynchronous(self, client: str) -> AsyncIterator[LockFactory]:
        async with self._broker() as broker:
            lock = partial(broker.lock, lease=LEASE_S, confirm_release=client != UNCONFIRMED)
            yield partial(_Acquired, broker) if client == ACQUIRE else lock


class _Acquired:
    """`acquire()` and `release()`, at the least cost that a context manager can have."""

    def __init__(self, broker: TicketBroker, key: str) -> None:
        self._acquiring = broker.acquire(key, LEASE_S, LEASE_S, 0)

    async def __aenter__(self) -> None:
        self._ticket = await self._acquiring

    async def __aexit__(self, *_error: object) -> None:
        await self._ticket.release()


class Standalone(ThreeNodes):
    """One node, plain TCP."""

    name = "standalone"
    title = "ticketing, standalone"
    nodes = 1


class ThreeNodesTls(ThreeNodes):
    """Three nodes, TLS to clients and mutual TLS between nodes."""

    name = "cluster-tls"
    title = "ticketing, 3 nodes, TLS"
    tls = True


class ThreeNodesCompiled(ThreeNodes):
    """Three nodes of the compiled build."""

    name = "cluster-compiled"
    title = "ticketing, 3 nodes, compiled"
    sources = COMPILED
