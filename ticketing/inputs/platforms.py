"""Where a cluster's nodes run, which decides what a hint tells the operator to do."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from enum import Enum
from typing import NamedTuple

from ticketing.inputs.addresses import is_loopback
from ticketing.protocol.fields import split_address

KUBERNETES_PAGE = "docs/operations/kubernetes.md"
_POD_HOST = re.compile(r"([a-z0-9][a-z0-9-]*)\.([a-z][a-z0-9-]*)\.([a-z0-9][a-z0-9-]*)\.svc(\..*)?")
"""The name that a headless Service gives a pod: POD.SERVICE.NAMESPACE.svc, and optionally the cluster's domain."""


class Pod(NamedTuple):
    """A pod behind a headless Service."""

    name: str
    service: str
    namespace: str


def pod_at(host: str) -> Pod | None:
    """Return the pod that has this DNS name, if it is a pod's."""
    match = _POD_HOST.fullmatch(host)
    return Pod(*match.group(1, 2, 3)) if match else None


def in_pod() -> bool:
    """Return whether this process runs in a Kubernetes pod."""
    return "KUBERNETES_SERVICE_HOST" in os.environ


def in_tools_container() -> bool:
    """Return whether this is Compose's `cli` service. It sees the nodes' directories, but no peer can reach it."""
    return "TICKETING_COMPOSE_CLI" in os.environ


def directory_hint(elsewhere: str) -> str:
    """Return the advice for a command that needs the cluster directory, which a node's pod does not have."""
    if in_pod():
        return f"run this in the chart's admin pod, or beside your cluster directory; see {KUBERNETES_PAGE}"
    return elsewhere


class Platform(Enum):
    """The kind of deployment, as far as the nodes' addresses reveal it."""

    LOCAL = "local"
    """Every node runs on this machine."""
    HOSTS = "hosts"
    KUBERNETES = "kubernetes"

    @classmethod
    def of(cls, addresses: Iterable[str]) -> Platform:
        """Return the platform of the nodes that have these `host:port` addresses."""
        hosts = [split_address(address, allow_zero_port=True)[0] for address in addresses]
        if all(map(is_loopback, hosts)):
            return cls.LOCAL
        return cls.KUBERNETES if all(map(pod_at, hosts)) else cls.HOSTS

    @property
    def start_command(self) -> str:
        """The command with which an operator begins when nodes are not running."""
        if self is Platform.KUBERNETES:
            return "kubectl get pods"
        return "ticketing node start --all" if self is Platform.LOCAL else "ticketing node start"

    @property
    def start_phrase(self) -> str:
        """What follows "run" in the advice to start the missing nodes."""
        return f"`{self.start_command}`" + {
            Platform.HOSTS: " (or start the service) for each stopped node",
            Platform.KUBERNETES: " and fix what keeps a node's pod from running",
        }.get(self, "")

    @property
    def restart_in_turn(self) -> str:
        """The advice for a rolling restart."""
        if self is Platform.KUBERNETES:
            return f"run `kubectl rollout restart` on the nodes' StatefulSet (see {KUBERNETES_PAGE})"
        if self is Platform.LOCAL:
            return "run `ticketing node restart --rolling`"
        return "restart the nodes one at a time (see docs/operations/restart-and-upgrade.md)"

    def restart_command(self, name: str) -> str:
        """Return the command that restarts a node, quoted for a hint."""
        if self is Platform.KUBERNETES:
            return "`kubectl rollout restart` on the nodes' StatefulSet"
        return f"`ticketing node restart {name}`"

    @property
    def update_files(self) -> str:
        """The advice that brings the cluster directory's files to the nodes."""
        return self.update_files_or("run `ticketing config push`, or copy the current files to the hosts")

    def update_files_or(self, elsewhere: str) -> str:
        """Return that advice on Kubernetes, which has no `config push`, and otherwise the caller's own."""
        if self is Platform.KUBERNETES:
            return (
                "check that every pod runs and that the nodes' Secret is up to date, and give the pods two minutes"
                f" to load it (see {KUBERNETES_PAGE})"
            )
        return elsewhere

    @property
    def update_admin_file(self) -> str:
        """The advice for an admin.toml that has missed a replacement or a resize."""
        if self is Platform.KUBERNETES:
            return (
                "a pod gets the current file within two minutes; elsewhere, use the newest cluster directory"
            )
        return "`ticketing config push` updates the cluster directory"

    def if_gone(self, name: str) -> str:
        """Return the advice for a node that a new domain needs, but that will never start again where it was."""
        if self is Platform.KUBERNETES:
            return f"if the worker or the volume of {name} is gone for good, move its pod (see {KUBERNETES_PAGE})"
        return (
            f"if the host of {name} is gone for good or its node exits with 12,"
            f" run `ticketing node replace --node {name} --host HOST --form`"
        )

    @property
    def remove_installation(self) -> str:
        """The advice that gets rid of a node that was replaced or removed."""
        if self is Platform.KUBERNETES:
            return f"delete its pod, or after a resize lower the number of pods (see {KUBERNETES_PAGE})"
        return "disable its service on the old host and delete its directory"
