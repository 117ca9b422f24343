"""Prepare the directory of a replacement node, and adopt it once the node has joined.

See design/specification.md#cluster. Callers hold the lock of the cluster directory.
"""

import datetime
import os
import shutil
import tempfile
from collections.abc import Iterable
from pathlib import Path

import msgspec

from ticketing.common.advice import Command, cmd
from ticketing.common.inputs.files import read_bytes, read_text, reason
from ticketing.common.inputs.layout import (
    CA_FOLDER,
    FORMER_FOLDER,
    NODE_FILE,
    REPLACEMENTS_FOLDER,
    STATE_FOLDER,
    TLS_FOLDER,
    TOKENS_FILE,
)
from ticketing.common.inputs.problems import config_error
from ticketing.common.paths import exists, is_dir, is_file, is_symlink
from ticketing.operate.config.credentials.certificate_names import NameChange
from ticketing.operate.config.credentials.revoked_files import keeping, listed_by
from ticketing.operate.config.credentials.secret_files import KINDS, secrets_of, set_secrets
from ticketing.operate.config.directory import gitignore
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.create import make_folder, write_secret
from ticketing.operate.config.directory.find import is_running
from ticketing.operate.config.edit import edited
from ticketing.operate.config.load import LoadedNode, load_node
from ticketing.operate.config.named_tokens import tokens_content
from ticketing.operate.config.node_list import is_adoptable, local_list, node_edits
from ticketing.operate.config.ownership import give_all_to_owner, give_folder_to_owner
from ticketing.operate.config.revision import read_revision, with_revision
from ticketing.operate.config.topology import certificate_hosts
from ticketing.server.node.settings import NodeList, OperatorCommand
from ticketing.server.node.state_files import REPLACE
lazy from ticketing.operate.config.credentials.certificate_files import (
    is_issued_by,
    issue,
    renew_certificates,
    shared_names,
    signing_ca,
)
lazy from ticketing.operate.config.issuing import make_node_certificate


def default_folder(root: Path, name: str) -> Path:
    """Return the directory of a node's unfinished replacement, or else an unused path for a new one."""
    parent = root / REPLACEMENTS_FOLDER
    suffixes = (path.name.removeprefix(f"{name}-") for path in parent.glob(f"{name}-*"))
    number = max((int(suffix) for suffix in suffixes if suffix.isdecimal()), default=0)
    adopted = {path.resolve() for path in (root / name, *root.glob(f"{FORMER_FOLDER}/*"))}
    if not number or (parent / f"{name}-{number}").resolve() in adopted:
        number += 1
    return parent / f"{name}-{number}"


def unfinished_replacements(cluster: ClusterDirectory) -> dict[str, Path]:
    """Map node names to the prepared directories, also of a resize, that are neither adopted nor undone."""
    names = {path.name.rpartition("-")[0] for path in cluster.root.glob(f"{REPLACEMENTS_FOLDER}/[!.]*")}
    found = {name: default_folder(cluster.root, name) for name in sorted(names)}
    found |= {name: cluster.root / item.directory for name, item in cluster.operations.replacements.items()}
    return {
        name: path
        for name, path in found.items()
        if is_file(path / NODE_FILE) and path.resolve() != (cluster.root / name).resolve()
    }


def unfinished_changes(cluster: ClusterDirectory) -> dict[str, Command]:
    """Map each unfinished replacement or resize, such as `node-2 replacement`, to the command that resumes it."""
    resize = {"resize": cmd.RESIZE} if cluster.operations.resize else {}
    return resize | {f"{name} replacement": cmd.NODE_REPLACE(node=name) for name in being_replaced(cluster)}


def being_replaced(cluster: ClusterDirectory) -> list[str]:
    """Return the nodes whose replacement is unfinished."""
    resize, pending = cluster.operations.resize, cluster.operations.replacements
    names = {*unfinished_replacements(cluster), *(name for name in pending if pending[name].recorded)}
    return sorted(names - set(resize.directories if resize else ()))


def pushable(cluster: ClusterDirectory, nodes: Iterable[LoadedNode]) -> list[LoadedNode]:
    """Leave out each node whose host may hold the files of its unfinished replacement."""
    listed = local_list(cluster)
    prepared = (load_node(path).spec for path in unfinished_replacements(cluster).values())
    waiting = (spec for spec in prepared if not listed.retires(spec.name, spec.generation, 0, spec.peer))
    taken = {spec.peer for spec in waiting if spec not in listed.nodes}
    return [node for node in nodes if node.spec.peer not in taken]


def read_command(directory: Path) -> OperatorCommand | None:
    """Return the command that authorizes a prepared node to join. The node deletes it after joining."""
    path = directory / STATE_FOLDER / REPLACE
    try:
        return msgspec.json.decode(path.read_bytes(), type=OperatorCommand)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise config_error(f"cannot be read: {error}", file=path) from None


def _needs_certificate(root: Path, source: LoadedNode) -> bool:
    """Return whether a new node gets a certificate from this directory.

    Without `ca/`, it keeps absolute TLS paths, because something else, such as cert-manager, provides those files.
    """
    tls = None if source.external_certificate else source.model.tls
    return tls is not None and (
        exists(root / CA_FOLDER) or not all(map(os.path.isabs, (tls.ca, tls.certificate, tls.key)))
    )


def require_signing_key(root: Path, source: LoadedNode) -> None:
    """Raise `ConfigError` if a new node needs a certificate that this directory cannot sign."""
    if _needs_certificate(root, source):
        signing_ca(root)


def prepare(
    root: Path,
    source: LoadedNode,
    nodes: NodeList,
    name: str,
    target: Path,
    command: OperatorCommand | None = None,
) -> None:
    """Atomically create `target` for the node `name` in `nodes`, with the settings and credentials of `source`."""
    try:
        _make_parent(target, root)
        draft = Path(tempfile.mkdtemp(prefix=f".{target.name}.", dir=target.parent))
        try:
            make_folder(draft / STATE_FOLDER)
            if command is not None:
                write_secret(draft / STATE_FOLDER / REPLACE, msgspec.json.encode(command))
            if not target.resolve().is_relative_to(root.resolve()):
                write_secret(draft / gitignore.FILE, gitignore.EVERYTHING)
            _write_configuration(draft, root, source, nodes, name)
            load_node(draft)
            give_all_to_owner(draft, source.file.parent)
            draft.rename(target)
        finally:
            shutil.rmtree(draft, ignore_errors=True)
    except OSError as error:
        raise config_error(f"cannot write: {reason(error)}", file=Path(error.filename or target)) from None


def copy_secrets(cluster: ClusterDirectory, source: LoadedNode, target: Path) -> None:
    """Give the node directory `target` the tokens and peer secrets of `source`, and last their revision."""
    for kind in ("peer", "client", "admin"):
        cluster.commit(set_secrets(load_node(target), kind, secrets_of(source, kind)))
    cluster.commit({target / TOKENS_FILE: tokens_content(source.file)})
    cluster.commit(keeping([load_node(target)], listed_by([source])))
    if (revision := read_revision(read_text(source.file)))[0]:
        cluster.commit({target / NODE_FILE: with_revision(read_text(target / NODE_FILE), *revision).encode()})


def refresh_credentials(cluster: ClusterDirectory, source: LoadedNode, target: Path) -> None:
    """Bring a prepared directory up to date, so that resuming cannot revive a revoked credential."""
    copy_secrets(cluster, source, target)
    if source.external_certificate:
        cluster.commit({load_node(target).tls.ca: read_bytes(source.tls.ca)})
    elif _needs_certificate(cluster.root, source):
        node, ca = load_node(target), signing_ca(cluster.root)
        cluster.commit({node.tls.ca: read_bytes(source.tls.ca)})
        if not is_issued_by(node, ca):
            cluster.commit(renew_certificates([node], ca))


def retire(root: Path, name: str) -> Path | None:
    """Move a node's directory to `former/`. Return its new path, or None if there was none."""
    home = root / name
    former = root / FORMER_FOLDER / f"{name}-{os.urandom(4).hex()}" if exists(home) else None
    if former is not None:
        _make_parent(former, root)
        if not is_symlink(home):
            home.rename(former)
        elif is_adoptable(root, home.resolve()) and not is_running(home / NODE_FILE):
            home.resolve().rename(former)
        else:
            former.symlink_to(Path("..", home.readlink()))  # The link is relative to its own directory.
    home.unlink(missing_ok=True)
    return former


def adopt(root: Path, name: str, prepared: Path, *, running: bool) -> Path | None:
    """Make `prepared` the node's directory. Return where the old directory was moved, if there was one.

    A running node reads its files by path, so its directory stays in place and is linked instead.
    """
    former = retire(root, name)
    if running:
        (root / name).symlink_to(prepared.absolute().relative_to(root.absolute()))
    else:
        prepared.rename(root / name)
    return former


def discard(prepared: Path) -> None:
    """Delete a prepared directory, if it exists."""
    if exists(prepared):
        # Renamed first, so that an interruption cannot leave half a directory under the old name.
        shutil.rmtree(prepared.rename(prepared.with_name(f".{prepared.name}.{os.urandom(4).hex()}")))


def _write_configuration(draft: Path, root: Path, source: LoadedNode, nodes: NodeList, name: str) -> None:
    edits = {"node.state": STATE_FOLDER, **node_edits(source, nodes, name)}
    for key in KINDS.values():
        if path := getattr(source.model.secrets, f"{key}_file"):
            edits[f"secrets.{key}_file"] = Path(path).name
            write_secret(draft / Path(path).name, read_bytes(source.file.parent / path))
    if source.external_certificate:
        make_folder(draft / TLS_FOLDER)
        edits["tls.ca"] = f"{TLS_FOLDER}/ca.pem"
        write_secret(draft / TLS_FOLDER / "ca.pem", read_bytes(source.tls.ca))
    elif _needs_certificate(root, source):
        ca, hosts = signing_ca(root), certificate_hosts(nodes.nodes[nodes.names.index(name)])
        further = NameChange(add=shared_names(ClusterDirectory(root).all_nodes()))
        names = further.applied_to(hosts)
        if name == source.name:  # A replacement also keeps the names that only the old certificate has.
            pair = issue(source, ca, NameChange(add=names))
        else:
            pair = make_node_certificate(ca, name, names, datetime.datetime.now(datetime.UTC))
        make_folder(draft / TLS_FOLDER)
        for key, file, content in (
            ("ca", "ca.pem", read_bytes(source.tls.ca)),
            ("certificate", "node.pem", pair.certificate),
            ("key", "node.key", pair.key),
        ):
            edits[f"tls.{key}"] = f"{TLS_FOLDER}/{file}"
            write_secret(draft / TLS_FOLDER / file, content)
    if (named := tokens_content(source.file)) is not None:
        write_secret(draft / TOKENS_FILE, named)
    write_secret(draft / NODE_FILE, edited(source.file, edits))


def _make_parent(path: Path, root: Path) -> None:
    if not is_dir(path.parent):
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        give_folder_to_owner(path.parent, root)
