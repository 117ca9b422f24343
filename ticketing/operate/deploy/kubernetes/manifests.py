"""The files of `deploy kubernetes`. tests/deploy/test_chart.py checks that they agree with the chart."""

import hashlib
import json
import os
import re
from pathlib import Path

from ticketing.common.advice import Prose, cmd
from ticketing.common.advice.programs import KUBECTL, kubectl
from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.problems import config_error
from ticketing.common.paths import is_file
from ticketing.operate.deploy.cluster import STOP_MARGIN_S, DeployedCluster
from ticketing.operate.deploy.files import Files, render
from ticketing.operate.deploy.kubernetes import SECRETS_FILE
from ticketing.operate.deploy.kubernetes.secrets import (
    encoded,
    mounted_secrets,
    pods_of,
    ports_of,
    stop_wait_s,
)
from ticketing.protocol.reports.platforms import Pod

_QUANTITY = r"[1-9]\d*[MGT]i?"

STORAGE = "1Gi"
"""The state is tiny, but mkfs.xfs refuses a volume below 300 MiB."""


def volume_size(given: str | None, out: Path) -> str:
    """Return the given size, or else that of the manifest in `out`, because Kubernetes refuses to change it."""
    if given is not None and not re.fullmatch(_QUANTITY, given):
        raise config_error(f"{given!r} is not a size such as 1Gi or 500Mi", key="--storage")
    return given or _last_value(out, rf"\bstorage: ({_QUANTITY})") or STORAGE


def redeploy_steps(root: Path) -> Prose:
    """Return how to write a cluster directory's manifests again, with the same image, and apply them."""
    out = (root / SECRETS_FILE).parent
    image = _last_value(out, r'&image "?([^"\s]+)') or "IMAGE"
    apply = kubectl("", "apply", "-f", out)  # The manifests name their namespace.
    run = "run " if os.environ.get(KUBECTL) else f"set {KUBECTL}=kubectl, and run "
    return run + cmd.DEPLOY_KUBERNETES(image=image, force=True) + " and " + apply


def _last_value(out: Path, pattern: str) -> str:
    manifest = out / "ticketing.yaml"
    found = re.search(pattern, read_bytes(manifest).decode(errors="replace") if is_file(manifest) else "")
    return found[1] if found else ""


def kubernetes_files(cluster: DeployedCluster, image: str, storage: str = STORAGE) -> Files:
    """Return the manifests and the script. The Service name and namespace come from the nodes' host names."""
    pod, ports = first_pod(cluster), ports_of(cluster.specs[0])
    manifest = render(
        "kubernetes.yaml",
        service=pod.service,
        namespace=pod.namespace,
        image=json.dumps(image),
        storage=storage,
        replicas=len(cluster.nodes),
        min_available=len(cluster.nodes) - 1,
        checksum=_settings_checksum(cluster),
        prepare=render("prepare-volume.sh").rstrip().replace("\n", "\n" + " " * 14),
        scheme="HTTPS" if cluster.nodes["node-1"].settings.tls else "HTTP",
        grace_s=max(map(stop_wait_s, cluster.nodes.values())) + STOP_MARGIN_S,
        service_ports=json.dumps([{"name": name, "port": port} for name, port in ports.items()]),
        container_ports=json.dumps([{"name": name, "containerPort": port} for name, port in ports.items()]),
    )
    return {
        "secrets.yaml": secrets_manifest(cluster),
        "ticketing.yaml": manifest,
        "rollout.sh": render("kubernetes-rollout.sh", namespace=pod.namespace, replicas=len(cluster.nodes)),
    }


def secrets_manifest(cluster: DeployedCluster) -> str:
    """Return the content of `secrets.yaml`."""
    pod = first_pod(cluster)
    return "".join(
        render(
            "secret.yaml",
            name=f"{pod.service}-{name}",
            namespace=pod.namespace,
            data="\n".join(f"  {file}: {text}" for file, text in encoded(data).items()),
        )
        for name, data in mounted_secrets(cluster).items()
    )


def first_pod(cluster: DeployedCluster) -> Pod:
    """Return the pod of node-1, or raise `ConfigError` if the hosts do not fit the StatefulSet."""
    if (pods := pods_of(cluster)) and pods[0].name == "node-1":
        return pods[0]
    count = len(cluster.specs)
    options = " ".join(f"--host node-{n + 1}.ticketing.default.svc.cluster.local" for n in range(count))
    raise config_error(
        "Kubernetes needs hosts named node-N.SERVICE.NAMESPACE.svc, all with the same ports; create the cluster"
        f" with `ticketing init --nodes {count} {options}`",
        file=cluster.path,
    )


def _settings_checksum(cluster: DeployedCluster) -> str:
    """Hash the settings that need a restart. A new node that has the first one's settings does not change this."""
    own = ("node.place", "node.state", "cluster.nodes", "listen.")
    shared, *others = (
        {key: value for key, value in node.settings.fixed.items() if not key.startswith(own)}
        | {"node.stop_wait_s": stop_wait_s(node), "tls": node.settings.tls is not None}
        for node in cluster.nodes.values()
    )
    differing = {number: settings for number, settings in enumerate(others) if settings != shared}
    return hashlib.sha256(json.dumps([shared, differing], sort_keys=True).encode()).hexdigest()
