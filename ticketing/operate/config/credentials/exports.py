"""The directory that a named token's users receive: their connection settings and the CA certificate."""

from pathlib import Path

import tomli_w

from ticketing.common.inputs.client_file import TLS_WORDS, read_admin_file, read_client_file
from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.layout import ADMIN_FILE, CLIENT_FILE, EXPORTS_FOLDER
from ticketing.common.paths import is_dir
from ticketing.operate.config.credentials.named_files import find_named, secret_in_use, token_names
from ticketing.operate.config.credentials.secret_files import user_file
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.identity import id_in
from ticketing.operate.config.load import LoadedNode
from ticketing.operate.config.models import CLIENT, NamedToken
from ticketing.operate.config.ownership import give_folder_to_owner

_CA_FILE = "ca.pem"


def export_directory(cluster: ClusterDirectory, name: str) -> Path:
    """Return where a token's files are exported."""
    return cluster.root / EXPORTS_FOLDER / name


def exported_files(
    cluster: ClusterDirectory, node: LoadedNode, token: NamedToken, cluster_id: str | None = None
) -> Changes:
    """Return the files. Addresses and TLS follow the cluster's `client.toml` or `admin.toml`, or else `node`.

    By default, the file has the cluster ID if `client.toml` has it, or if the file has it already. Otherwise its users
    may still run 2.0, which rejects the key. `cluster_id` overrides that, and an empty one omits the key.
    """
    specs, tls = node.settings.node.places, str(node.tls.ca) if node.settings.tls else "off"
    settings: dict[str, object]
    if token.kind == CLIENT:
        name, settings = CLIENT_FILE, {"addrs": [spec.client for spec in specs]}
        if file := user_file(cluster.root, "client"):
            access = read_client_file(file)
            settings["addrs"], tls = access.addrs, access.tls
    else:
        nodes = tuple((spec.name, spec.admin) for spec in specs)
        if file := user_file(cluster.root, "admin"):
            admin = read_admin_file(file)
            nodes, tls = admin.nodes, admin.tls
        name, settings = ADMIN_FILE, {"nodes": [{"name": own, "admin": address} for own, address in nodes]}
    directory = export_directory(cluster, token.name)
    if cluster_id is None:
        present = id_in(cluster.root / CLIENT_FILE) or id_in(directory / name)
        cluster_id = present and (node.settings.node.cluster_id or present)
    if cluster_id:
        settings["cluster_id"] = cluster_id
    files: Changes = {}
    if tls not in TLS_WORDS:
        files[directory / _CA_FILE], tls = read_bytes(Path(tls)), _CA_FILE
    text = (
        f"# Connection settings for the {token.kind} token {token.name}. Keep this file at mode 0600.\n"
        f"# Key prefixes at the time of export: {' '.join(token.prefixes) or '(all keys)'}\n"
        "# Pass this directory with --config or TICKETING_CONFIG.\n"
    ) + tomli_w.dumps({"token": secret_in_use(cluster, token), "tls": tls} | settings)
    return files | {directory / name: text.encode()}


def prepare_export(
    cluster: ClusterDirectory, node: LoadedNode, token: NamedToken, cluster_id: str | None = None
) -> Changes:
    """Create a token's export directory, and return the files to commit."""
    files = exported_files(cluster, node, token, cluster_id)
    directory = export_directory(cluster, token.name)
    for path in (directory.parent, directory):
        if not is_dir(path):
            path.mkdir(mode=0o700)
            give_folder_to_owner(path, cluster.root)
    return files


def prepare_exports(cluster: ClusterDirectory, *, cluster_id: str | None = None) -> Changes:
    """Apply `prepare_export` to every named token."""
    nodes = cluster.all_nodes()
    tokens = filter(None, [find_named(nodes, name) for name in token_names(nodes)])
    return {
        path: data
        for token in tokens
        for path, data in prepare_export(cluster, nodes[0], token, cluster_id).items()
    }


def remove_export(cluster: ClusterDirectory, name: str) -> Changes:
    """Plan deleting the exported files, but nothing else in their directory."""
    return {export_directory(cluster, name) / file: None for file in (CLIENT_FILE, ADMIN_FILE, _CA_FILE)}
