"""Prepare the directory of a replacement node, and adopt it once the node has joined.

See docs/internals/specification.md#cluster. Callers hold the lock of the cluster directory.
"""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from pathlib import Path

import msgspec

from ticketing.config.credentials.secret_files import KINDS, secrets_of, set_secrets
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.directory.create import make_folder, write_secret
from ticketing.config.directory.journal import Changes
from ticketing.config.edit import edited
from ticketing.config.load import LoadedNode, load_node
from ticketing.config.named_tokens import tokens_content
from ticketing.config.ownership import give_all_to_owner, give_folder_to_owner
from ticketing.config.topology import certificate_hosts, node_addresses, parse_host, wildcard_listeners
from ticketing.inputs.addresses import Address, parse_address
from ticketing.inputs.client_file import read_admin_file, read_client_file
from ticketing.inputs.files import read_bytes, reason
from ticketing.inputs.layout import (
    ADMIN_FILE,
    CLIENT_FILE,
    FORMER_FOLDER,
    NODE_FILE,
    REPLACEMENTS_FOLDER,
    STATE_FOLDER,
    TLS_FOLDER,
    TOKENS_FILE,
)
from ticketing.inputs.problems import ConfigError, config_error
from ticketing.node.settings import NodeSpec, OperatorCommand
from ticketing.node.state_files import RECORD, REPLACE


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
    """Map node names to the prepared directories that have been neither adopted nor undone."""
    names = {path.name.rpartition("-")[0] for path in cluster.root.glob(f"{REPLACEMENTS_FOLDER}/[!.]*")}
    found = {name: default_folder(cluster.root, name) for name in sorted(names)}
    found |= {name: cluster.root / item.directory for name, item in cluster.operations.replacements.items()}
    return {
        name: path
        for name, path in found.items()
        if (path / NODE_FILE).is_file() and path.resolve() != (cluster.root / name).resolve()
    }


def read_command(directory: Path) -> OperatorCommand | None:
    """Return the command that authorizes a prepared node to join. The node deletes it after joining."""
    path = directory / STATE_FOLDER / REPLACE
    try:
        return msgspec.json.decode(path.read_bytes(), type=OperatorCommand)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        raise config_error(f"cannot be read: {error}", file=path) from None


def plan_addresses(root: Path, name: str, target: Path, host: str | None) -> NodeSpec:
    """Return the addresses of the replacement, after checking that `target` is unused or prepared for it."""
    if not target.exists():
        try:
            source = load_node(root / name / NODE_FILE)
        except ConfigError as error:
            hint = "run this in the cluster directory; if the file is lost, see docs/operations/replace-a-node.md"
            raise ConfigError(error.problems, hint) from None
        return _move(source.spec, host)
    if read_command(target) is None and not (target / STATE_FOLDER / RECORD).is_file():
        hint = "move it, or choose another directory with --dir"
        raise config_error("already exists and was not prepared for a replacement", file=target, hint=hint)
    spec = load_node(target).spec
    if spec.name != name or _move(spec, host) != spec:
        hint = "cancel that replacement first with --undo"
        raise config_error(f"was prepared for {spec.name} at {spec.client}", file=target, hint=hint)
    return spec


def prepare(root: Path, spec: NodeSpec, target: Path, command: OperatorCommand) -> None:
    """Atomically create `target` from the node's current directory, with the addresses in `spec`."""
    source = load_node(root / spec.name)
    try:
        _make_parent(target, root)
        draft = Path(tempfile.mkdtemp(prefix=f".{target.name}.", dir=target.parent))
        try:
            make_folder(draft / STATE_FOLDER)
            write_secret(draft / STATE_FOLDER / REPLACE, msgspec.json.encode(command))
            _write_configuration(draft, root, source, spec)
            load_node(draft)
            give_all_to_owner(draft, source.file.parent)
            draft.rename(target)
        finally:
            shutil.rmtree(draft, ignore_errors=True)
    except OSError as error:
        raise config_error(f"cannot write: {reason(error)}", file=Path(error.filename or target)) from None


def refresh_credentials(cluster: ClusterDirectory, source: LoadedNode, target: Path) -> None:
    """Bring a prepared directory up to date, so that resuming cannot revive a revoked credential."""
    for kind in KINDS:
        cluster.commit(set_secrets(load_node(target), kind, secrets_of(source, kind)))
    cluster.commit({target / TOKENS_FILE: tokens_content(source.file)})
    if source.settings.tls is not None:
        from ticketing.config.credentials.certificate_files import (
            is_issued_by,
            renew_certificates,
            signing_ca,
        )

        node, ca = load_node(target), signing_ca(cluster.root)
        cluster.commit({node.tls.ca: read_bytes(source.tls.ca)})
        if not is_issued_by(node, ca):
            cluster.commit(renew_certificates([node], ca))


def moved_ssh_destination(destination: str, host: str) -> str:
    """Replace the host in `[user@]host` or `ssh://[user@]host[:port]`."""
    if url := re.fullmatch(r"(ssh://(?:.*@)?).*?(:\d+)?", destination):
        return url[1] + (f"[{host}]" if ":" in host else host) + (url[2] or "")
    return "".join(destination.rpartition("@")[:2]) + host


def address_changes(cluster: ClusterDirectory, old: NodeSpec, replacement: LoadedNode) -> Changes:
    """Plan writing a moved node's new addresses into all files of the cluster directory."""
    new = replacement.spec
    changes: Changes = {}
    for node in (*cluster.all_nodes(), *map(load_node, unfinished_replacements(cluster).values())):
        if new not in node.settings.node.places:
            changes[node.file] = edited(node.file, _address_edits(node, new))
            if node.name == new.name and node.settings.tls is not None:
                # With `--dir`, this directory stays the source of later pushes to the new host.
                changes[node.tls.certificate] = read_bytes(replacement.tls.certificate)
                changes[node.tls.key] = read_bytes(replacement.tls.key)
    client, admin = cluster.root / CLIENT_FILE, cluster.root / ADMIN_FILE
    if client.is_file():
        addrs = [new.client if addr == old.client else addr for addr in read_client_file(client).addrs]
        changes[client] = edited(client, {"addrs": addrs})
    for number, entry in enumerate(read_admin_file(admin).entries if admin.is_file() else (), start=1):
        if entry.name == new.name:
            edits = {f"nodes[{number}].admin": new.admin}
            if entry.ssh:
                edits[f"nodes[{number}].ssh"] = moved_ssh_destination(
                    entry.ssh, parse_address(new.admin).host
                )
            changes[admin] = edited(admin, edits)
    return changes


def adopt(root: Path, name: str, prepared: Path, *, running: bool) -> Path | None:
    """Make `prepared` the node's directory. Return where the old directory was moved, if there was one.

    A running node reads its files by path, so its directory stays in place and is linked instead.
    """
    home, former = root / name, None
    if home.is_symlink() or home.exists():
        former = root / FORMER_FOLDER / f"{name}-{os.urandom(4).hex()}"
        _make_parent(former, root)
        if home.is_symlink():
            former.symlink_to(Path("..", home.readlink()))  # The link is relative to its own directory.
            home.unlink()
        else:
            home.rename(former)
    if running:
        home.symlink_to(prepared.absolute().relative_to(root.absolute()))
    else:
        prepared.rename(home)
    return former


def _move(spec: NodeSpec, host: str | None) -> NodeSpec:
    if host is None:
        return spec
    try:
        host = parse_host(host)
    except ValueError as error:
        raise config_error(str(error), key="--host") from None
    client, peer, admin = (
        address and str(Address(host, parse_address(address).port))
        for address in (spec.client, spec.peer, spec.admin)
    )
    return spec._replace(client=client, peer=peer, admin=admin)


def _address_edits(node: LoadedNode, new: NodeSpec) -> dict[str, str]:
    number = [spec.name for spec in node.settings.node.places].index(new.name) + 1
    edits = {f"cluster.nodes[{number}].{role}": address for role, address in node_addresses(new).items()}
    if node.name == new.name:
        edits |= {f"listen.{role}": wildcard_listeners(new).get(role, "") for role in node_addresses(new)}
    return edits


def _write_configuration(draft: Path, root: Path, source: LoadedNode, spec: NodeSpec) -> None:
    edits = {"node.state": STATE_FOLDER} | (_address_edits(source, spec) if spec != source.spec else {})
    for key in KINDS.values():
        if path := getattr(source.model.secrets, f"{key}_file"):
            edits[f"secrets.{key}_file"] = Path(path).name
            write_secret(draft / Path(path).name, read_bytes(source.file.parent / path))
    if source.settings.tls is not None:
        from ticketing.config.credentials.certificate_files import issue, signing_ca

        # The certificate also lists the old host, by which the other nodes know this node until it has joined.
        pair = issue(source, signing_ca(root), certificate_hosts(spec))
        make_folder(draft / TLS_FOLDER)
        for key, name, content in (
            ("ca", "ca.pem", read_bytes(source.tls.ca)),
            ("certificate", "node.pem", pair.certificate),
            ("key", "node.key", pair.key),
        ):
            edits[f"tls.{key}"] = f"{TLS_FOLDER}/{name}"
            write_secret(draft / TLS_FOLDER / name, content)
    if (named := tokens_content(source.file)) is not None:
        write_secret(draft / TOKENS_FILE, named)
    write_secret(draft / NODE_FILE, edited(source.file, edits))


def _make_parent(path: Path, root: Path) -> None:
    if not path.parent.is_dir():
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        give_folder_to_owner(path.parent, root)
