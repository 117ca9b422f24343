"""Update the Secrets of `deploy kubernetes` with the operator's kubectl."""

import json
import subprocess
import time
from pathlib import Path

from ticketing.common.inputs.client_file import are_foreign
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.port_forward import kubectl
from ticketing.operate.config.identity import id_of
from ticketing.operate.deploy.cluster import read_cluster
from ticketing.operate.deploy.files import write_files
from ticketing.operate.deploy.kubernetes import SECRETS_FILE
from ticketing.operate.deploy.kubernetes.api import KUBELET_DELAY_S, REFRESH_ANNOTATION
from ticketing.operate.deploy.kubernetes.manifests import first_pod, redeploy_steps, secrets_manifest
from ticketing.operate.deploy.kubernetes.secrets import cluster_id_in, encoded, mounted_secrets

_TIMEOUT_S = 60


def is_installed(root: Path) -> bool:
    """Return whether Kubernetes has the Secret of a directory's nodes. Raises `AdminError` if kubectl fails."""
    pod = first_pod(read_cluster(root))
    return bool(_secret(pod.namespace, f"{pod.service}-nodes"))


def publish(root: Path, refresh: bool) -> bool:
    """Apply the directory's Secrets. Return False if they are not installed.

    This overwrites only what this directory has written, so that an outdated copy cannot revive old credentials.
    """
    file, cluster = root / SECRETS_FILE, read_cluster(root)
    pod, wanted = first_pod(cluster), encoded(mounted_secrets(cluster)["nodes"])
    name = f"{pod.service}-nodes"
    if not (found := _secret(pod.namespace, name)):
        return False
    secret = json.loads(found)
    if are_foreign(ours := id_of(cluster.nodes.values()), theirs := cluster_id_in(secret)):
        raise AdminError(
            "kubernetes",
            f"the Secret {name} was not updated, because it belongs to cluster {theirs}, but this directory is for"
            f" cluster {ours}",
            "check kubectl's context, and give each cluster its own namespace; to replace a retired cluster,"
            " uninstall it with its volumes first",
        )
    installed = secret.get("data", {}).items()
    if not (installed <= wanted.items() or installed <= _data_in(file, pod.namespace, name).items()):
        raise AdminError(
            "kubernetes",
            f"the Secret {name} was not updated, because it has content that did not come from {file}",
            "check kubectl's context, and use the newest copy of the cluster directory; if this is it, "
            + redeploy_steps(root)
            + ", and then this command again",
        )
    manifest = secrets_manifest(cluster)
    _run(pod.namespace, "apply", "--filename", "-", text=manifest)
    # The file stays current, so that a later `kubectl apply` cannot bring old credentials back.
    write_files({file.name: manifest}, file.parent, force=True)
    if installed != wanted.items() or refresh:
        time.sleep(KUBELET_DELAY_S)
        stamp = f"{REFRESH_ANNOTATION}={time.time_ns()}"
        _run(pod.namespace, "annotate", "pods", "--selector", "app=ticketing", "--overwrite", stamp)
    return True


def _secret(namespace: str, name: str) -> str:
    """Return a Secret as JSON, or "" if it does not exist."""
    return _run(namespace, "get", "secret", name, "--ignore-not-found", "--output", "json")


def _data_in(file: Path, namespace: str, name: str) -> dict[str, str]:
    """Return the data of one Secret in a manifest. kubectl parses the YAML, and prints a series of JSON objects."""
    options = ("--dry-run=client", "--validate=false", "--output", "json")
    text = _run(namespace, "create", "--filename", str(file), *options)
    while text := text.lstrip():
        item, end = json.JSONDecoder().raw_decode(text)
        if item["metadata"].get("name") == name:
            return dict(item.get("data", {}))
        text = text[end:]
    return {}


def _run(namespace: str, *words: str, text: str = "") -> str:
    try:
        command = [*kubectl(namespace), *words]
        done = subprocess.run(  # noqa: S603 - the operator's own command
            command, input=text, capture_output=True, text=True, timeout=_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        reason = str(error)
    else:
        if done.returncode == 0:
            return done.stdout
        reason = done.stderr.strip()
    hint = "the local files have any change so far; fix the cause and run the command again"
    raise AdminError("kubernetes", f"kubectl {words[0]} failed: {reason}", hint)
