"""A temporary cluster of real node processes on loopback, for `dev`, `demo` and `bench`."""

from __future__ import annotations

import contextlib
import os
import secrets
import shutil
import signal
import socket
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from ticketing.admin.client import AdminAccess, fetch_statuses
from ticketing.admin.models import NodeStatus
from ticketing.cli.errors import CommandFailed, ExitCode
from ticketing.cli.local.processes import START_S, NodeProcess, stop_nodes
from ticketing.cli.polling import attempts
from ticketing.config.directory.create import Cluster, make_cluster, write_cluster
from ticketing.inputs.addresses import Address
from ticketing.inputs.layout import ADMIN_FILE, CLIENT_FILE, CLUSTER_FOLDER, NODE_FILE, STATE_FOLDER
from ticketing.node.settings import NodeSpec
from ticketing.server.state_dir import running_pid
from ticketing.units import MS

HOST = "127.0.0.1"


class DevNode(NodeProcess):
    """A node process together with its addresses."""

    def __init__(self, spec: NodeSpec, cluster: Path) -> None:
        super().__init__(spec.name, cluster / spec.name / NODE_FILE)
        self.spec = spec


class DevCluster:
    """A context manager that runs nodes in a temporary directory, and removes both on exit."""

    def __init__(self, nodes: int = 3, *, ports: Sequence[int] = (), auth: bool = True) -> None:
        """`ports` are the client ports. By default, free ports are chosen. `auth` requires a client token."""
        self.folder = Path(tempfile.gettempdir()) / f"ticketing-dev-{secrets.token_hex(6)}"
        self.home = self.folder / CLUSTER_FOLDER
        self.config = self.home / CLIENT_FILE
        self.admin_config = self.home / ADMIN_FILE
        self.cluster = _plan(ports or [0] * nodes, auth=auth)
        self.nodes: list[DevNode] = []

    def __enter__(self) -> DevCluster:
        self.folder.mkdir(mode=0o700)
        try:
            write_cluster(self.cluster, self.home)
            for spec in self.cluster.places:
                node = DevNode(spec, self.home)
                node.start()
                self.nodes.append(node)
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def access(self) -> AdminAccess:
        """Return the admin addresses and token."""
        return AdminAccess(
            tuple((node.name, node.spec.admin) for node in self.nodes), self.cluster.admin_token
        )

    def statuses(self) -> dict[str, NodeStatus]:
        """Return the status of each node that responds, by node name."""
        replies = fetch_statuses(self.access(), timeout_s=1.0)
        return {reply.name: reply.status for reply in replies if reply.status is not None}

    def view(self) -> dict[str, Any] | None:
        """Return the output of `dev -o json`, or None until every node has joined and a leader serves."""
        found = self.statuses()
        domain = next((status.domain for status in found.values() if status.serving), None)
        # A majority can elect a leader before the last node has joined and has a node id.
        if domain is None or not all(node.name in found and found[node.name].node_id for node in self.nodes):
            return None
        return {
            "domain": domain,
            "config": str(self.config),
            "admin_config": str(self.admin_config),
            "token": self.cluster.client_token,
            "tls": "off",
            "nodes": [
                {
                    "place": node.name,
                    "node_id": found[node.name].node_id,
                    "client": node.spec.client,
                    "peer": node.spec.peer or None,
                    "admin": node.spec.admin,
                    "pid": node.pid,
                }
                for node in self.nodes
            ],
        }

    def wait_for(self, ready: Callable[[], Any], what: str, within_s: float = START_S) -> Any:
        """Poll `ready` and return its first true result. Fail if a node exits or the time is up."""
        for _ in attempts(within_s, 0.05):
            if found := ready():
                return found
            for node in self.nodes:
                if not node.running():
                    raise node.failure()
        raise CommandFailed(f"timed out after {within_s:g} s waiting for {what}", ExitCode.UNREACHABLE)

    def stop(self) -> None:
        """Stop every node and remove the directory."""
        stop_nodes(self.nodes)
        for node in self.nodes:
            # `ticketing node restart` may have started another process in the directory.
            if pid := running_pid(node.file.parent / STATE_FOLDER):
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, signal.SIGKILL)
        shutil.rmtree(self.folder, ignore_errors=True)


def _plan(client_ports: Sequence[int], *, auth: bool) -> Cluster:
    standalone = len(client_ports) == 1
    wanted = [port for port in client_ports if port]
    free = free_ports(3 * len(client_ports), avoid=wanted)
    specs = []
    for number, port in enumerate(client_ports, start=1):
        client, peer, admin = port or next(free), next(free), next(free)
        specs.append(
            NodeSpec(
                name=f"node-{number}",
                client=f"{HOST}:{client}",
                peer="" if standalone else f"{HOST}:{peer}",
                admin=f"{HOST}:{admin}",
            )
        )
    return make_cluster(specs, tls=False, auth=auth, now_ms=time.time_ns() // MS)


def free_ports(count: int, avoid: Sequence[int] = ()) -> Iterator[int]:
    """Find unused ports below the ephemeral range, so that no outgoing connection takes them first."""
    found: list[int] = []
    for _ in range(1000):
        port = 10_000 + secrets.randbelow(22_000)
        if port in found or port in avoid or not is_free(Address(HOST, port)):
            continue
        found.append(port)
        if len(found) == count:
            return iter(found)
    raise CommandFailed("no free ports between 10000 and 32000 on loopback")


def is_free(address: Address) -> bool:
    """Return whether a node could listen on an address of this machine."""
    with socket.socket(socket.AF_INET6 if ":" in address.host else socket.AF_INET) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(address)
        except OSError:
            return False
    return True
