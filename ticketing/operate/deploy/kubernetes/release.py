"""A Helm release: the values that the chart passes to its admin pod, and what that pod remembers."""

import os
from pathlib import Path
from typing import Any

import msgspec

from ticketing.common.advice import Command, programs
from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.problems import config_error
from ticketing.common.paths import exists
from ticketing.operate.deploy.kubernetes import CHART_VALUES

APPLIED = "chart-settings.json"
"""The file in the cluster directory that holds the `Settings` which the nodes' files have."""
STATE = "chart-state.json"
"""The file in the cluster directory that holds the `ReleaseState`."""
SCRAPE_TOKEN = "prometheus"  # noqa: S105 - a name


class Settings(msgspec.Struct):
    """The chart's `settings` value."""

    tables: dict[str, dict[str, Any]] = {}
    checksum: str = ""
    """A new pod waits until the nodes' Secret has the checksum of its template."""


class Release(msgspec.Struct, rename="camel"):
    """What the chart tells its admin pod."""

    name: str
    """The name of the Service, with which the names of all other objects start."""
    namespace: str
    cluster_domain: str
    nodes: int
    settings: Settings
    own_certificate: bool
    own_credentials: bool
    gateway: bool
    gateway_hosts: list[str]
    """The names in the gateway's certificate. Empty if the user brings one."""
    monitoring: bool
    helm_name: str
    """The name by which Helm knows the release."""
    client_id: bool = False
    """Whether a new cluster's client files get its ID. The chart of 2.0 lacks this value."""

    @classmethod
    def from_environment(cls) -> Release:
        """Read the variable that the chart sets, or raise `ConfigError`."""
        try:
            return msgspec.json.decode(os.environ.get(CHART_VALUES, ""), type=cls)
        except msgspec.DecodeError as error:
            hint = (
                "this command runs only in the Helm chart's admin pod; use the chart of the image's version"
            )
            raise config_error(f"is missing or invalid: {error}", key=CHART_VALUES, hint=hint) from None

    def kubectl(self, *words: str) -> Command:
        """Return a kubectl command for the release's namespace."""
        return programs.kubectl(self.namespace, *words)

    def helm(self, action: str) -> Command:
        """Return a Helm command for this release."""
        return programs.helm(self.namespace, action, self.helm_name)

    def host(self, number: int) -> str:
        """Return the DNS name of a node's pod."""
        return f"{self.name}-node-{number}.{self.name}.{self.namespace}.svc.{self.cluster_domain}"

    def secret_path(self, name: str) -> str:
        """Return the API path of one of the release's Secrets."""
        return f"/api/v1/namespaces/{self.namespace}/secrets/{self.name}-{name}"

    def pod_path(self, node: str) -> str:
        """Return the API path of a node's pod."""
        return f"/api/v1/namespaces/{self.namespace}/pods/{self.name}-{node}"

    @property
    def budget_path(self) -> str:
        """The API path of the nodes' disruption budget."""
        return f"/apis/policy/v1/namespaces/{self.namespace}/poddisruptionbudgets/{self.name}"


class ReleaseState(msgspec.Struct):
    """What one admin pod leaves for the next. The defaults describe a release that 1.1.0 installed."""

    defaults: dict[str, Any] = {}
    """The settings of the first install, by key. They apply where the values have none."""
    never_formed: bool = False
    """No admin pod has seen a node in a domain. This is not proof, so it never shortens the wait for old leases."""
    obsolete_pods: list[str] = []
    """The UIDs of the pods that may have started before the cluster was recreated with another size."""
    trusted_cas: list[str] = []
    """With `tls.existingSecret`, each `ca.crt` that a node may still need, newest first."""
    applied_nodes: int = 0
    """The last `nodes` value that the cluster reached. If it has fewer voters now, an operator has shrunk it."""
    invalid_settings: str = ""
    """The checksum of the chart's settings, if they are invalid. New pods then start with the previous ones."""


def applied_settings(root: Path) -> Settings:
    """Return the settings that the directory's node files have."""
    file = root / APPLIED
    return msgspec.json.decode(read_bytes(file), type=Settings) if exists(file) else Settings()


def read_state(root: Path) -> ReleaseState:
    """Return the state in a cluster directory."""
    file = root / STATE
    return msgspec.json.decode(read_bytes(file), type=ReleaseState) if exists(file) else ReleaseState()
