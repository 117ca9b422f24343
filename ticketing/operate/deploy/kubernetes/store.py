"""Keep the cluster directory of a Helm release in a Secret, and derive the release's other Secrets from it.

Invariant: the directory is stored before any Secret that is derived from it. So a new admin pod never finds a
directory that is older than what the nodes have loaded, unless a restore has put it there. Such a directory is neither
changed nor published. A Secret that the chart did not make is never changed.
"""

import base64
import contextlib
import datetime
import gzip
import io
import shutil
import socket
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from ticketing.common.advice import Command, cmd
from ticketing.common.inputs.client_file import read_client_file
from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.layout import CLIENT_FILE, FORMER_FOLDER
from ticketing.common.inputs.problems import config_error
from ticketing.common.paths import exists, is_file, is_symlink
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.config.credentials.certificate_files import signing_ca
from ticketing.operate.config.credentials.named_files import find_named, secret_in_use
from ticketing.operate.config.credentials.revisions import revision_of
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.journal import digest, lock_directory
from ticketing.operate.config.edit import replace_file
from ticketing.operate.config.identity import id_of
from ticketing.operate.config.issuing import make_node_certificate
from ticketing.operate.config.revision import read_revision
from ticketing.operate.console.errors import CommandFailed, ExitCode
from ticketing.operate.deploy.cluster import DeployedCluster, read_cluster
from ticketing.operate.deploy.kubernetes import api
from ticketing.operate.deploy.kubernetes.release import SCRAPE_TOKEN, Release, applied_settings, read_state
from ticketing.operate.deploy.kubernetes.secrets import (
    TLS_MOUNT,
    SecretData,
    access_files,
    cluster_id_in,
    encoded,
    first_node_toml,
    mounted_secrets,
)

ARCHIVE = "cluster.tar.gz"
OWNER_LABEL = "ticketing/cluster"
"""Not one of the release's own labels, because Argo CD can prune objects that have those and are not in the chart."""

_NOT_STORED = (FORMER_FOLDER, "deploy")
"""Retired directories would grow without bound."""


def load(release: Release, root: Path) -> bool:
    """Unpack the stored directory to `root`, which must not exist. Return False if the release is new."""
    stored = api.get(release.secret_path("cluster"))
    if stored is None and api.get(release.secret_path("nodes")) is not None:
        raise config_error(
            f"the Secret {release.name}-cluster is missing, and a new one would replace the nodes' credentials",
            # The volumes must go too, because a node refuses the files of a cluster with another ID.
            hint="restore it from a backup; to start again without the locks, credentials and history, uninstall"
            " the release and run " + delete_leftovers(release),
        )
    _seen_file(root).write_bytes(b"")
    if (archive := _archive_in(stored)) is None:
        return False
    _unpack_checked(release, archive, root)
    replace_file(_seen_file(root), archive)
    return True


def delete_leftovers(release: Release) -> Command:
    """Return the command that deletes the volumes and Secrets which `helm uninstall` keeps."""
    return release.kubectl("delete", "pvc,secret")(selector=f"{OWNER_LABEL}={release.name}")


def reload(release: Release, root: Path) -> bool:
    """Replace the directory if another pod or a restore has written its Secret, and return whether one has."""
    if _foreign_archive(release, root) is None:
        return False
    with lock_directory(root), tempfile.TemporaryDirectory(prefix=".", dir=root.parent) as folder:
        # The first look can fall between a command's write and its record of that write.
        if (archive := _foreign_archive(release, root)) is None:
            return False
        _unpack_checked(release, archive, Path(folder))
        clear(root)
        _unpack(archive, root)
        replace_file(_seen_file(root), archive)
    return True


def _foreign_archive(release: Release, root: Path) -> bytes | None:
    archive = _archive_in(api.get(release.secret_path("cluster")))
    return None if archive == _seen_file(root).read_bytes() else archive


def _unpack_checked(release: Release, archive: bytes, root: Path) -> None:
    try:
        _unpack(archive, root)
    except (tarfile.TarError, EOFError) as error:
        message = f"the Secret {release.name}-cluster has no valid {ARCHIVE}: {error}"
        hint = "restore it from a backup; if it is not the chart's, choose another release name"
        raise config_error(message, hint=hint) from None


def publish(root: Path, refresh: bool) -> bool:
    """Store the directory, and update the derived Secrets and the disruption budget. The caller holds its lock."""
    if not belongs_to_release(root):
        return False
    release = Release.from_environment()
    if release.gateway_hosts:
        _renew_gateway_certificate(release, root)
    cluster = read_cluster(root)  # An invalid directory must not be stored.
    _store(release, root, _pack(root))
    api.merge(release.budget_path, {"spec": _budget(cluster)})
    _update_derived(release, cluster, refresh=refresh)
    return True


def belongs_to_release(root: Path) -> bool:
    """Return whether this is the admin pod's own directory, and not a copy or another cluster's."""
    return exists(_seen_file(root))


def require_current(release: Release, root: Path) -> None:
    """Fail if the stored directory has missed the cluster's ID or a change of credentials, as an old backup has."""
    published = api.get(release.secret_path("nodes")) or {}
    if not (text := first_node_toml(published)) or not is_stored(root):
        return
    with stored_copy(root) as copy:
        nodes = ClusterDirectory(copy).all_nodes()
        revision, stored_id = revision_of(nodes), id_of(nodes)
    hint = (
        "restore it from a newer backup; to use it anyway, which can bring removed credentials back, run "
        + release.kubectl("delete", "secret", f"{release.name}-nodes")
    )
    if (cluster_id := cluster_id_in(published)) not in ("", stored_id):
        difference = f"the nodes have the cluster ID {cluster_id}, but it has {stored_id or 'none'}"
        if not stored_id:
            hint += ", and then " + cmd.FINISH_UPGRADE + " in the admin pod"
    elif read_revision(text)[0] > revision:
        difference = "the nodes have newer credentials"
    else:
        return
    message = f"the Secret {release.name}-cluster is out of date: {difference}; nothing was changed"
    raise CommandFailed(message, ExitCode.UNHEALTHY, hint=hint)


def is_stored(root: Path) -> bool:
    """Return whether this pod has read or written the directory's Secret."""
    return bool(_seen_file(root).stat().st_size)


@contextlib.contextmanager
def stored_copy(root: Path) -> Iterator[Path]:
    """Yield a private copy of the directory as it was last stored. It has no unfinished edits, and needs no lock."""
    with tempfile.TemporaryDirectory(prefix=".", dir=root.parent) as folder:
        _unpack(_seen_file(root).read_bytes(), copy := Path(folder, root.name))
        yield copy


def discard_edits(release: Release, root: Path) -> bool:
    """Reset the directory to what is stored, and return whether that changed it. The caller holds its lock."""
    seen, current = _seen_file(root).read_bytes(), _pack(root)
    if not seen or current == seen:
        return False
    if current == _archive_in(api.get(release.secret_path("cluster"))):
        replace_file(_seen_file(root), current)  # Only the response to that write was lost.
        return False
    clear(root)
    _unpack(seen, root)
    return _pack(root) != current


def clear(root: Path) -> None:
    """Delete the files that belong in the archive. The directory itself stays, because commands lock it."""
    for path in root.iterdir():
        if is_symlink(path) or is_file(path):
            path.unlink()
        elif path.name not in _NOT_STORED:
            shutil.rmtree(path)


def repair_secrets(release: Release, root: Path) -> list[str]:
    """Write each Secret again that is missing or was edited, and return their names.

    This takes the directory's lock only if there is work, because a command that finds it taken fails.
    """
    with stored_copy(root) as copy:
        changes, foreign = _compare(release, read_cluster(copy))
    missing = api.get(release.secret_path("cluster")) is None
    if not changes and not missing:
        _refuse(release, foreign)
        return []
    with lock_directory(root), stored_copy(root) as copy:
        _store(release, root, _seen_file(root).read_bytes())
        changed = _update_derived(release, read_cluster(copy), refresh=False)
    return [f"{release.name}-{name}" for name in ["cluster"] * missing + changed]


def repair_budget(release: Release, root: Path) -> bool:
    """Set the budget again if a tool has replaced it, and return whether that was needed."""
    budget = api.get(release.budget_path)
    if budget is None or "minAvailable" in budget.get("spec", {}):
        return False
    with lock_directory(root), stored_copy(root) as copy:
        api.merge(release.budget_path, {"spec": _budget(read_cluster(copy))})
    return True


def _budget(cluster: DeployedCluster) -> dict[str, int]:
    return {"minAvailable": len(cluster.nodes) - 1}


def _seen_file(root: Path) -> Path:
    """Return the file with the archive that this pod has last read or written. It is empty for a new release."""
    return root.with_name(f".{root.name}.stored")


def _unpack(archive: bytes, root: Path) -> None:
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extractall(root, filter="data")


def _archive_in(secret: dict[str, Any] | None) -> bytes | None:
    return None if secret is None else base64.b64decode(secret.get("data", {}).get(ARCHIVE, ""))


def _store(release: Release, root: Path, archive: bytes) -> None:
    path = release.secret_path("cluster")
    stored = api.get(path)
    # A write whose response was lost has already stored this archive.
    is_new = (found := _archive_in(stored)) != archive
    if is_new and stored is not None and (not found or found != _seen_file(root).read_bytes()):
        raise AdminError(
            "kubernetes",
            f"the change was not saved, because something else has changed the Secret {release.name}-cluster",
            "repeat the change in 15 seconds, when the admin pod has reloaded the cluster directory",
        )
    require_current(release, root)
    if is_new:
        secret = _secret(release, "cluster", {ARCHIVE: archive})
        # Both requests fail if another pod has written the Secret since it was read.
        if stored is None:
            api.apply(path, secret, manager=socket.gethostname(), force=False)
        else:
            secret["metadata"]["resourceVersion"] = stored["metadata"]["resourceVersion"]
            api.apply(path, secret)
    replace_file(_seen_file(root), archive)


def _pack(root: Path) -> bytes:
    """Return an archive that depends only on names and contents."""

    def normalised(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        member.mtime, member.mode = 0, 0o700 if member.isdir() else 0o600
        return None if member.name.removeprefix("./") in _NOT_STORED else member

    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as files:
        files.add(root, ".", filter=normalised)
    return gzip.compress(buffer.getvalue(), mtime=0)


def _derived(release: Release, cluster: DeployedCluster) -> dict[str, SecretData]:
    root, secrets = cluster.path, mounted_secrets(cluster)
    secrets["nodes"]["settings"] = applied_settings(root).checksum.encode()
    if invalid := read_state(root).invalid_settings:
        secrets["nodes"]["invalid-settings"] = invalid.encode()
    if release.gateway:
        access = read_client_file(root / CLIENT_FILE)
        secrets["gateway"] = access_files("client", access.tls, access.cluster_id, addrs=access.addrs)
        if release.gateway_hosts and exists(root / "gateway"):
            secrets["gateway"] |= {
                name: read_bytes(root / "gateway" / name) for name in ("tls.crt", "tls.key")
            }
    if release.monitoring and (token := find_named(list(cluster.nodes.values()), SCRAPE_TOKEN)):
        secret = secret_in_use(ClusterDirectory(root), token).encode()
        # First, because the Prometheus Operator skips a ServiceMonitor whose Secret is missing.
        secrets = {"monitoring": {"token": secret, "ca.pem": secrets["client"]["client.ca.pem"]}} | secrets
    if bundle := "\n".join(read_state(root).trusted_cas).encode():
        for data in secrets.values():
            data |= {file: bundle for file in data if file.endswith("ca.pem")}
    return secrets


def _renew_gateway_certificate(release: Release, root: Path) -> None:
    """Issue the gateway a new certificate whenever node-1 gets one, so that `cert rotate` covers both."""
    folder, tls = root / "gateway", ClusterDirectory(root).all_nodes()[0].tls
    if tls.key.parent == TLS_MOUNT:
        return  # There is no CA key. The admin pod reports that `tls.existingSecret` has been removed.
    basis = digest(read_bytes(tls.certificate) + " ".join(release.gateway_hosts).encode())
    if not exists(folder / basis):
        now = datetime.datetime.now(datetime.UTC)
        pair = make_node_certificate(signing_ca(root), "gateway", release.gateway_hosts, now)
        folder.mkdir(mode=0o700, exist_ok=True)
        files = {folder / "tls.crt": pair.certificate, folder / "tls.key": pair.key, folder / basis: b""}
        ClusterDirectory(root).commit(dict.fromkeys(folder.iterdir()) | files)


def _secret(release: Release, name: str, data: SecretData) -> dict[str, Any]:
    metadata = {"name": f"{release.name}-{name}", "labels": {OWNER_LABEL: release.name}}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": encoded(data)}


class _Change(NamedTuple):
    name: str
    data: SecretData
    found: dict[str, str] | None


def _compare(release: Release, cluster: DeployedCluster) -> tuple[list[_Change], list[str]]:
    """Return the derived Secrets that need a change, and the names of those that belong to somebody else."""
    changes, foreign = [], []
    for name, data in _derived(release, cluster).items():
        if (secret := api.get(release.secret_path(name))) is None:
            changes.append(_Change(name, data, None))
        elif (found := secret.get("data", {})) == encoded(data):
            continue
        elif _is_ours(release, cluster, secret):
            changes.append(_Change(name, data, found))
        else:
            foreign.append(name)
    return changes, foreign


def _is_ours(release: Release, cluster: DeployedCluster, secret: dict[str, Any]) -> bool:
    """A Secret can lose its label in a restore, but it still has this cluster's address and client token."""
    if secret["metadata"].get("labels", {}).get(OWNER_LABEL) == release.name:
        return True
    found = base64.b64decode(secret.get("data", {}).get(CLIENT_FILE, "")).decode(errors="replace")
    tokens = cluster.nodes["node-1"].settings.node.client_tokens
    return release.host(1) in found and any(token in found for token in tokens)


def _update_derived(release: Release, cluster: DeployedCluster, *, refresh: bool) -> list[str]:
    changes, foreign = _compare(release, cluster)
    for name, data, found in changes:
        secret = _secret(release, name, data)
        if found is None:
            api.apply(release.secret_path(name), secret, force=False)
        else:
            # An apply would keep the keys that another writer owns, as after a restore from a backup.
            api.merge(release.secret_path(name), secret | {"data": dict.fromkeys(found) | secret["data"]})
    changed = [change.name for change in changes]
    if refresh or "nodes" in changed:
        time.sleep(api.KUBELET_DELAY_S)
        stamp = {"metadata": {"annotations": {api.REFRESH_ANNOTATION: str(time.time_ns())}}}
        for node in cluster.nodes:
            api.merge(release.pod_path(node), stamp)
    _refuse(release, foreign)
    return changed


def _refuse(release: Release, foreign: list[str]) -> None:
    if names := ", ".join(f"{release.name}-{name}" for name in foreign):
        raise AdminError(
            "kubernetes",
            f"cannot write the Secret {names}, because it exists and the chart did not make it",
            "copy it to another name and delete it; the admin pod then creates its own",
        )
