"""The product: one standalone node, or three, plain or with TLS everywhere as `ticketing init --tls` makes it."""

from __future__ import annotations

import shutil
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, ClassVar, Self

from benchmarks.systems.processes import (
    HOST,
    PROJECT,
    ServerProcess,
    free_ports,
    port_answers,
    python_module,
    wait_until,
)
from benchmarks.systems.system import System
from tests.compiled.runs import COMPILED
from ticketing.config.directory.create import make_cluster, write_cluster
from ticketing.inputs.layout import CLUSTER_FOLDER, NODE_FILE
from ticketing.node.settings import NodeSpec
from ticketing.protocol.fields import split_address

PEER_PORT, ADMIN_PORT, CLIENT_PORT = 6225, 7225, 5225
"""The ports when each node has its own host."""


class OurNodes(System):
    """A cluster's folder and the node processes in it."""

    nodes: ClassVar[int] = 3
    tls: ClassVar[bool] = False
    sources: ClassVar[Path] = PROJECT
    """Where its nodes find their modules."""
    port_offset: ClassVar[int] = 0
    """Keeps clusters on the same hosts apart."""
    fifo = True

    def __init__(
        self, hosts: Sequence[str] = (), before: Callable[[str], Sequence[str]] = lambda _host: ()
    ) -> None:
        """`hosts` names the machines, or is empty for loopback. `before` gives the command prefix for each."""
        self._folder = Path(tempfile.mkdtemp(prefix="ticketing-bench-"))
        self._home = self._folder / CLUSTER_FOLDER
        self._hosts = list(hosts)
        self._before = before
        specs = _on_hosts(hosts, self.port_offset) if hosts else _on_loopback(self.nodes)
        self._cluster = make_cluster(specs, tls=self.tls, now_ms=time.time_ns() // 1_000_000)
        self.processes: dict[str, ServerProcess] = {}
        """By client address."""

    def __enter__(self) -> Self:
        write_cluster(self._cluster, self._home)
        for number, spec in enumerate(self._cluster.places):
            prefix = self._before(self._hosts[number]) if self._hosts else ()
            config = self._home / spec.name / NODE_FILE
            command = [*prefix, *python_module("ticketing", "node", "start", "--config", str(config))]
            # The working directory comes first on the module search path.
            self.processes[spec.client] = ServerProcess(
                command, self._folder / f"{spec.name}.log", folder=self._folder, sources=self.sources
            )
        if not self._hosts:
            ports = [split_address(address)[1] for address in self.processes]
            wait_until(lambda: all(map(port_answers, ports)), self.title, list(self.processes.values()))
        return self

    def __exit__(self, *_error: object) -> None:
        for process in self.processes.values():
            process.kill()
        shutil.rmtree(self._folder)

    def target(self) -> dict[str, Any]:
        return {
            "addresses": list(self.processes),
            "token": self._cluster.client_token,
            "authority": str(self._home / "ca" / "ca.pem") if self.tls else None,
        }

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes.values()]


class Standalone(OurNodes):
    """One node, plain TCP."""

    name = "standalone"
    title = "ticketing standalone"
    promises = "FIFO, leases, fencing tokens; one node"
    nodes = 1


class ThreeNodes(OurNodes):
    """Three nodes, plain TCP."""

    name = "cluster"
    title = "ticketing, 3 nodes"
    promises = "FIFO, leases, fencing tokens; Raft in memory: survives any one node"


class ThreeNodesTls(OurNodes):
    """Three nodes, TLS to clients and mutual TLS between nodes."""

    name = "cluster-tls"
    title = "ticketing, 3 nodes, TLS"
    promises = "as ticketing, 3 nodes; TLS to clients, mutual TLS between nodes"
    tls = True


class ThreeNodesCompiled(ThreeNodes):
    """Three nodes of the compiled build."""

    name = "cluster-compiled"
    title = "ticketing, 3 nodes, compiled"
    sources = COMPILED
    port_offset = 1


def _on_loopback(nodes: int) -> list[NodeSpec]:
    ports = free_ports(3 * nodes)
    return [
        NodeSpec(
            name=f"node-{number + 1}",
            client=f"{HOST}:{ports[3 * number]}",
            peer=f"{HOST}:{ports[3 * number + 1]}" if nodes > 1 else "",
            admin=f"{HOST}:{ports[3 * number + 2]}",
        )
        for number in range(nodes)
    ]


def _on_hosts(hosts: Sequence[str], offset: int) -> list[NodeSpec]:
    return [
        NodeSpec(
            name=f"node-{number}",
            client=f"{host}:{CLIENT_PORT + offset}",
            peer=f"{host}:{PEER_PORT + offset}",
            admin=f"{host}:{ADMIN_PORT + offset}",
        )
        for number, host in enumerate(hosts, start=1)
    ]
