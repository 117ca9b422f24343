"""Where a cluster's nodes run, which decides what a hint tells the operator to do."""

import os
import re
from collections.abc import Iterable, Mapping
from enum import Enum
from typing import NamedTuple

from ticketing.common.advice import Prose
from ticketing.common.inputs.addresses import is_loopback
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


def directory_hint(elsewhere: Prose) -> Prose:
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


class UnfinishedChange(NamedTuple):
    """A replacement or a resize that the cluster directory has begun."""

    node: str = ""
    """The node that is being replaced. It is empty for a resize."""
    removes: tuple[str, ...] = ()
    """The nodes that a resize removes."""
    starts_here: bool = False
    """Whether a new node belongs on this machine, and is not running yet."""
    old_in_the_way: bool = False
    """Whether the old process runs on the ports which that node needs."""
    forms: bool = False
    """Whether it ends by forming a domain, and so needs no leader."""


class Site(NamedTuple):
    """Where the nodes run, and how an operator gets there."""

    platform: Platform = Platform.HOSTS
    hosts: Mapping[str, str] = {}
    """Each node's host, by the node's name."""
    logins: Mapping[str, str] = {}
    """For each node that has one, what runs a command as root on its host, such as `ssh root@a.example`."""
    unfinished: tuple[UnfinishedChange, ...] = ()

    def change_of(self, name: str) -> UnfinishedChange | None:
        """Return the change that retires a node's present installation. Advice must not start that one."""
        return next((each for each in self.unfinished if name in (each.node, *each.removes)), None)

    @property
    def pod(self) -> Pod:
        """A node's pod on Kubernetes. Its namespace is empty if no host is known."""
        return next(filter(None, map(pod_at, self.hosts.values())), Pod("node-1", "", ""))

    @classmethod
    def of(cls, addresses: Mapping[str, str], logins: Mapping[str, str] | None = None) -> Site:
        """Return the site of the nodes that have these names and `host:port` addresses."""
        hosts = {name: split_address(address, allow_zero_port=True)[0] for name, address in addresses.items()}
        return cls(Platform.of(addresses.values()), hosts, logins or {})
