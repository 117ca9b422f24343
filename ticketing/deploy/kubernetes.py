"""A StatefulSet, its Secrets and its rollout script."""

from __future__ import annotations

import base64
import json
import re
from pathlib import Path

import tomli_w

from ticketing.config.load import LoadedNode
from ticketing.config.named_tokens import tokens_content
from ticketing.config.revision import read_revision, with_revision
from ticketing.deploy.cluster import DeployedCluster
from ticketing.deploy.files import Files, render
from ticketing.inputs.addresses import parse_address
from ticketing.inputs.client_file import ConnectionFlags, find_access, find_admin
from ticketing.inputs.files import read_bytes, read_text
from ticketing.inputs.layout import TOKENS_SUFFIX
from ticketing.inputs.problems import config_error
from ticketing.inputs.reader import read_toml
from ticketing.node.settings import NodeSpec
from ticketing.node.state_files import PERMIT, REPLACE

_POD_HOST = re.compile(
    r"node-1(?P<suffix>\.(?P<service>[a-z][a-z0-9-]*)\.(?P<namespace>[a-z0-9-]+)\.svc(\..+)?)"
)
_QUANTITY = r"[1-9]\d*[MGT]i?"

STORAGE = "1Gi"
"""The state is tiny, but mkfs.xfs refuses a volume below 300 MiB."""


def volume_size(given: str | None, out: Path) -> str:
    """Return the given size, or else that of the manifest in `out`, because Kubernetes refuses to change it."""
    if given is not None and not re.fullmatch(_QUANTITY, given):
        raise config_error(f"{given!r} is not a size such as 1Gi or 500Mi", key="--storage")
    manifest = out / "ticketing.yaml"
    text = read_bytes(manifest).decode(errors="replace") if manifest.is_file() else ""
    earlier = re.search(rf"\bstorage: ({_QUANTITY})", text)
    return given or (earlier[1] if earlier else STORAGE)


def kubernetes_files(cluster: DeployedCluster, image: str, storage: str = STORAGE) -> Files:
    """Return the manifests and the script. The Service name and namespace come from the nodes' host names."""
    ports = _ports(cluster.specs[0])
    service, namespace = _service_and_namespace(cluster, ports)
    client = _client_files(cluster)
    mounted = client | _admin_files(cluster)
    for name, node in cluster.nodes.items():
        mounted |= _node_files(name, node, ports)
    manifest = render(
        "kubernetes.yaml",
        service=service,
        namespace=namespace,
        image=json.dumps(image),
        storage=storage,
        replicas=len(cluster.nodes),
        scheme="HTTPS" if cluster.nodes["node-1"].settings.tls else "HTTP",
        grace_s=cluster.stop_timeout_s,
        service_ports=json.dumps([{"name": name, "port": port} for name, port in ports.items()]),
        container_ports=json.dumps([{"name": name, "containerPort": port} for name, port in ports.items()]),
    )
    return {
        "secrets.yaml": _secret(f"{service}-nodes", namespace, mounted)
        + _secret(f"{service}-client", namespace, client),
        "ticketing.yaml": manifest,
        "rollout.sh": render(
            "kubernetes-rollout.sh",
            namespace=namespace,
            pods=" ".join(cluster.nodes),
            wait_for=render("wait-for.sh"),
        ),
    }


def _ports(spec: NodeSpec) -> dict[str, int]:
    addresses = {"client": spec.client, "peer": spec.peer, "admin": spec.admin}
    return {name: parse_address(address).port for name, address in addresses.items() if address}


def _service_and_namespace(cluster: DeployedCluster, ports: dict[str, int]) -> tuple[str, str]:
    pods = [f"node-{number + 1}" for number in range(len(cluster.specs))]
    match = _POD_HOST.fullmatch(parse_address(cluster.specs[0].client).host)
    if match and all(
        spec.name == pod and getattr(spec, name) == f"{pod}{match['suffix']}:{port}"
        for pod, spec in zip(pods, cluster.specs, strict=True)
        for name, port in ports.items()
    ):
        return match["service"], match["namespace"]
    options = " ".join(f"--host {pod}.ticketing.default.svc.cluster.local" for pod in pods)
    raise config_error(
        "Kubernetes needs hosts named node-N.SERVICE.NAMESPACE.svc, all with the same ports; create the cluster"
        f" with `ticketing init --nodes {len(pods)} {options}`",
        file=cluster.path,
    )


def _node_files(name: str, node: LoadedNode, ports: dict[str, int]) -> dict[str, bytes]:
    """Rewrite a node's configuration for a flat, read-only Secret volume, with its state on another volume."""
    settings = node.settings
    config = read_toml(node.file).data
    config["node"]["state"] = "/node/state"
    config["listen"] = {purpose: f"[::]:{port}" for purpose, port in ports.items()}
    config["secrets"] = {
        "client_tokens": settings.node.client_tokens,
        "peer_secrets": [secret.decode() for secret in settings.node.peer_secrets],
        "admin_tokens": settings.admin_tokens,
    }
    files = {}
    if settings.tls is not None:
        config["tls"] = {"ca": f"{name}.ca.pem", "certificate": f"{name}.pem", "key": f"{name}.key"}
        files = {file: getattr(settings.tls, key).read_bytes() for key, file in config["tls"].items()}
    for admission in (PERMIT, REPLACE):
        if (path := settings.state_dir / admission).exists():
            files[f"{name}.{admission}"] = path.read_bytes()
    if (named := tokens_content(node.file)) is not None:
        files[name + TOKENS_SUFFIX] = named
    text, revision = tomli_w.dumps(config), read_revision(read_text(node.file))
    return files | {f"{name}.toml": (with_revision(text, *revision) if revision[0] else text).encode()}


def _client_files(cluster: DeployedCluster) -> dict[str, bytes]:
    client = find_access(ConnectionFlags(config=str(cluster.path)), {}, cluster.path)
    return _access_files("client", client.tls, addrs=client.addrs, token=client.token)


def _admin_files(cluster: DeployedCluster) -> dict[str, bytes]:
    admin = find_admin(ConnectionFlags(config=str(cluster.path)), {}, cluster.path)
    nodes = [{"name": spec.name, "admin": spec.admin} for spec in cluster.specs]
    return _access_files("admin", admin.tls, token=admin.token, nodes=nodes)


def _access_files(role: str, tls: str, **config: object) -> dict[str, bytes]:
    files = {}
    if Path(tls).is_absolute():  # A CA file rather than a mode such as "off".
        files[f"{role}.ca.pem"] = Path(tls).read_bytes()
        tls = f"{role}.ca.pem"
    return files | {f"{role}.toml": tomli_w.dumps({"tls": tls, **config}).encode()}


def _secret(name: str, namespace: str, files: dict[str, bytes]) -> str:
    data = "\n".join(f"  {file}: {base64.b64encode(content).decode()}" for file, content in files.items())
    return render("secret.yaml", name=name, namespace=namespace, data=data)
