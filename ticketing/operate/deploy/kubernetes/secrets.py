"""The Secrets that pods mount, derived from a cluster directory."""

import base64
import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import tomli_w

from ticketing.common.inputs.addresses import parse_address
from ticketing.common.inputs.client_file import ConnectionFlags, find_access, find_admin
from ticketing.common.inputs.files import read_bytes, read_text
from ticketing.common.inputs.layout import TOKENS_SUFFIX
from ticketing.common.inputs.problems import config_error
from ticketing.common.inputs.reader import read_toml
from ticketing.common.paths import exists
from ticketing.operate.config.load import LoadedNode
from ticketing.operate.config.named_tokens import tokens_content
from ticketing.operate.config.revision import read_revision, with_revision
from ticketing.operate.config.stored_form import table_in
from ticketing.operate.deploy.cluster import DeployedCluster
from ticketing.protocol.reports.platforms import Pod, pod_at
from ticketing.server.node.settings import NodeSpec
from ticketing.server.node.state_files import PERMIT, REPLACE

SecretData = dict[str, bytes]

STOP_WAIT_S = 5
"""The default of `node.stop_wait_s` in a pod. A spot worker may allow only 15 s, in which the node must also save."""

TLS_MOUNT = Path("/etc/ticketing-tls")
"""Where the chart mounts a certificate that the user has brought."""


def ports_of(spec: NodeSpec) -> dict[str, int]:
    """Return a node's ports by purpose."""
    addresses = {"client": spec.client, "peer": spec.peer, "admin": spec.admin}
    return {name: parse_address(address).port for name, address in addresses.items() if address}


def pods_of(cluster: DeployedCluster) -> list[Pod]:
    """Return the nodes' pods, or none if the nodes are not the pods 1 to N of a StatefulSet with equal ports."""
    ports, host = ports_of(cluster.specs[0]), parse_address(cluster.specs[0].client).host
    first = pod_at(host)
    if first is None or not first.name.endswith("-1"):
        return []
    pods = [first._replace(name=f"{first.name[:-1]}{n + 1}") for n in range(len(cluster.specs))]
    fits = all(
        spec.name == f"node-{number}" and getattr(spec, name) == f"{pod.name}{host[len(first.name) :]}:{port}"
        for number, (pod, spec) in enumerate(zip(pods, cluster.specs, strict=True), start=1)
        for name, port in ports.items()
    )
    return pods if fits else []


def mounted_secrets(cluster: DeployedCluster) -> dict[str, SecretData]:
    """Return the Secrets `nodes` and `client`. Their full names start with that of the Service."""
    flags = ConnectionFlags(config=str(cluster.path))
    access, admin = find_access(flags, {}, cluster.path), find_admin(flags, {}, cluster.path)
    client = access_files("client", access.tls, access.cluster_id, addrs=access.addrs, token=access.token)
    listed = [{"name": spec.name, "admin": spec.admin} for spec in cluster.specs]
    nodes = client | access_files("admin", admin.tls, admin.cluster_id, token=admin.token, nodes=listed)
    for name, node in cluster.nodes.items():
        nodes |= _node_files(name, node)
    return {"nodes": nodes, "client": client}


def encoded(data: SecretData) -> dict[str, str]:
    """Return the `data` field of a Secret."""
    return {file: base64.b64encode(content).decode() for file, content in data.items()}


def first_node_toml(secret: Mapping[str, Any]) -> str:
    """Return the `node.toml` of node-1 in the nodes' Secret, or an empty string if it has none."""
    return base64.b64decode(secret.get("data", {}).get("node-1.toml", "")).decode(errors="replace")


def cluster_id_in(secret: Mapping[str, Any]) -> str:
    """Return the cluster ID in the nodes' Secret, or an empty string if it has none."""
    return str(table_in(first_node_toml(secret), "cluster").get("cluster_id", ""))


def access_files(role: str, tls: str, cluster_id: str, **config: object) -> SecretData:
    """Return `client.toml` or `admin.toml`, and the CA file that it names.

    `cluster_id` must come from the directory's file of that name, and not from a node's. The libraries of 2.0 reject
    the key, so only the operator may decide that applications get it.
    """
    files = {}
    if cluster_id:
        config["cluster_id"] = cluster_id
    if Path(tls).is_absolute():  # A CA file rather than a mode such as "off".
        files[f"{role}.ca.pem"] = read_bytes(Path(tls))
        tls = f"{role}.ca.pem"
    return files | {f"{role}.toml": tomli_w.dumps({"tls": tls, **config}).encode()}


def stop_wait_s(node: LoadedNode) -> int:
    """Return how long the node waits for the leader's approval when its pod is deleted."""
    return node.model.node.stop_wait_s if "stop_wait_s" in read_toml(node.file).data["node"] else STOP_WAIT_S


def _node_files(name: str, node: LoadedNode) -> SecretData:
    """Rewrite a node's configuration for a flat, read-only Secret volume, with its state on another volume."""
    settings = node.settings
    config = read_toml(node.file).data
    config["node"] |= {"state": "/node/state", "stop_wait_s": stop_wait_s(node)}
    config["listen"] = {purpose: f"[::]:{port}" for purpose, port in ports_of(node.spec).items()}
    config["secrets"] = {
        "client_tokens": settings.node.client_tokens,
        "peer_secrets": [secret.decode() for secret in settings.node.peer_secrets],
        "admin_tokens": settings.admin_tokens,
    }
    if settings.node.listed_revoked:
        config["secrets"]["revoked"] = settings.node.listed_revoked
    files = {f"{name}.generation": str(node.spec.generation).encode()}
    if settings.tls is not None and settings.tls.key.parent != TLS_MOUNT:
        config["tls"] = {"ca": f"{name}.ca.pem", "certificate": f"{name}.pem", "key": f"{name}.key"}
        files |= {file: read_bytes(getattr(settings.tls, key)) for key, file in config["tls"].items()}
    if exists(path := settings.state_dir / PERMIT):
        # Any number of empty volumes can get this permit. Without a date it never skips the wait for old leases.
        files[f"{name}.{PERMIT}"] = json.dumps({"permit": _permit_id(path), "made_ms": 0}).encode()
    if exists(path := settings.state_dir / REPLACE):
        files[f"{name}.{REPLACE}"] = read_bytes(path)
    if (named := tokens_content(node.file)) is not None:
        files[name + TOKENS_SUFFIX] = named
    text, revision = tomli_w.dumps(config), read_revision(read_text(node.file))
    return files | {f"{name}.toml": (with_revision(text, *revision) if revision[0] else text).encode()}


def _permit_id(path: Path) -> str:
    try:
        return str(json.loads(read_bytes(path))["permit"])
    except ValueError, LookupError, TypeError:
        hint = "copy it from another node's directory"
        raise config_error("is not a bootstrap permit", file=path, hint=hint) from None
