"""The product, used through `lock()`."""

import contextlib
import ssl
import time
import tomllib
from collections.abc import AsyncIterator, Iterator
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import tomli_w

from benchmarks.rawclient import open_socket
from benchmarks.systems.processes import PROJECT, free_ports, python_module, wait_until
from benchmarks.systems.system import LEASE_S, LockFactory, System
from tests.project.compiled.runs import COMPILED
from ticketing import TicketBroker
from ticketing.common.inputs.layout import CLUSTER_FOLDER, NODE_FILE
from ticketing.operate.api_client.client import AdminAccess, fetch_statuses
from ticketing.operate.config.directory.create import make_cluster, write_cluster
from ticketing.server.node.settings import NodeSpec

UNCONFIRMED = "`confirm_release=False`"
NO_DIRECT = "`direct_connections=0`"
SEMAPHORE = "`semaphore()`"


class ThreeNodes(System):
    """Three nodes of pure Python, with TLS to clients and mutual TLS between nodes."""

    name = "cluster"
    title = "ticketing, 3 nodes"
    pooled_in_a_rush = False
    nodes: ClassVar[int] = 3
    tls: ClassVar[bool] = True
    sources: ClassVar[Path] = PROJECT
    settings: ClassVar[dict[str, Any]] = {}
    """Further tables for each node.toml."""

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
        self.ca = str(home / "ca" / "ca.pem")
        self.tls_context = ssl.create_default_context(cafile=self.ca) if self.tls else None
        admins = tuple((spec.name, spec.admin) for spec in specs)
        self._admin = AdminAccess(admins, cluster.admin_token, self.ca if self.tls else "off")
        for spec in specs:
            config = home / spec.name / NODE_FILE
            config.write_text(tomli_w.dumps(tomllib.loads(config.read_text()) | self.settings))
            command = python_module("ticketing", "node", "start", "--config", str(config))
            self.run(*command, sources=self.sources)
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

    def term(self) -> int:
        """Return the highest Raft term. Each election raises it."""
        replies = fetch_statuses(self._admin, timeout_s=10)
        return max(int(reply.status.raft.term or 0) for reply in replies if reply.status)

    def broker(self, **options: Any) -> TicketBroker:
        return TicketBroker(self.addresses, token=self.token, tls=self.ca if self.tls else "off", **options)

    @contextlib.contextmanager
    def blocking(self, client: str) -> Iterator[LockFactory]:
        with self.broker(direct_connections=0) if client == NO_DIRECT else self.broker() as broker:
            yield partial(broker.lock, lease=LEASE_S, confirm_release=client != UNCONFIRMED)

    @contextlib.asynccontextmanager
    async def asynchronous(self, client: str) -> AsyncIterator[LockFactory]:
        async with self.broker() as broker:
            lease_s = self.short_lease_s or LEASE_S
            lock = broker.semaphore if client == SEMAPHORE else broker.lock
            yield partial(lock, lease=lease_s, confirm_release=client != UNCONFIRMED)


class Standalone(ThreeNodes):
    """One node."""

    name = "standalone"
    title = "ticketing, standalone"
    nodes = 1


class ThreeNodesLimited(ThreeNodes):
    """Three nodes, whose workers follow the guide for a rush."""

    name = "cluster-limited"
    title = "ticketing, 3 nodes, max_waiting=1"
    max_waiting = 1


class ThreeNodesPlain(ThreeNodes):
    """Three nodes without TLS."""

    name = "cluster-plain"
    title = "ticketing, 3 nodes, without TLS"
    tls = False


class ThreeNodesCompiled(ThreeNodes):
    """Three nodes of the compiled build."""

    name = "cluster-compiled"
    title = "ticketing, 3 nodes, compiled"
    sources = COMPILED


class ThreeNodesCompiledPlain(ThreeNodesPlain):
    """Three nodes of the compiled build, without TLS."""

    sources = COMPILED


class ThreeNodesWithoutHistory(ThreeNodesCompiledPlain):
    """The same, but they keep no history of grants."""

    settings: ClassVar[dict[str, Any]] = {"history": {"enabled": False}}
