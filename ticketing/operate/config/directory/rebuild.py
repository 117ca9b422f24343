"""Derive the operator's files from the nodes' files, after the cluster directory was lost."""

from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.layout import ADMIN_FILE, CA_FOLDER, CLIENT_FILE
from ticketing.common.paths import exists
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.directory.templates import admin_toml, client_toml
from ticketing.operate.config.identity import id_of
from ticketing.server.node.settings import NodeList


def missing_files(cluster: ClusterDirectory, nodes: NodeList, ssh_user: str) -> Changes:
    """Return `ca/ca.pem`, `client.toml` and `admin.toml` for a node list, as far as they are missing.

    `client.toml` gets no ID, because nothing here shows whether the applications' libraries accept one.
    """
    settings = max((node.settings for node in cluster.all_nodes()), key=lambda own: own.node.generation)
    specs, tls = nodes.nodes, settings.tls is not None
    # During a rotation the last token is the new one.
    client_token, admin_token = (
        (("", *own)[-1]) for own in (settings.node.client_tokens, settings.admin_tokens)
    )
    files = {
        cluster.root / CLIENT_FILE: client_toml(specs, token=client_token, tls=tls).encode(),
        cluster.root / ADMIN_FILE: admin_toml(
            specs, token=admin_token, tls=tls, ssh_user=ssh_user, cluster_id=id_of(cluster.all_nodes())
        ).encode(),
    }
    if settings.tls is not None:
        # This comes first, because no command could read the other two if an interruption left them without it.
        files = {cluster.root / CA_FOLDER / "ca.pem": read_bytes(settings.tls.ca)} | files
    return {path: content for path, content in files.items() if not exists(path)}
