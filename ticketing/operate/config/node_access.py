"""Reach a cluster with a node's own configuration. A node's host has no `client.toml` or `admin.toml`."""

from ticketing.common.inputs.client_file import Access, AdminSettings, same_cluster
from ticketing.operate.config.load import LoadedNode


def access_from_node(loaded: LoadedNode) -> tuple[Access, AdminSettings]:
    """Return the settings for the client ports and for the admin API."""
    settings, nodes = loaded.settings, loaded.settings.node.places
    tls = "off" if settings.tls is None else str(settings.tls.ca)
    token = settings.node.client_tokens[0] if settings.node.client_tokens else ""
    addrs, cluster_id = tuple(node.client for node in nodes), settings.node.cluster_id
    sources = tuple((key, str(loaded.file)) for key in ("addrs", "token", "tls"))
    return (
        Access(addrs, token, tls, None, sources=sources, node_file=loaded.file, cluster_id=cluster_id),
        AdminSettings(
            tuple((node.name, node.admin) for node in nodes),
            settings.admin_token,
            tls,
            loaded.file,
            cluster_id=cluster_id,
        ),
    )


def in_one_cluster(first: LoadedNode, second: LoadedNode) -> bool:
    """Return whether two nodes belong to one cluster. Names and addresses can be equal in different clusters."""
    ours, theirs = first.settings.node, second.settings.node

    def share_secrets() -> bool:
        if ours.peer_secrets or theirs.peer_secrets:
            return not set(ours.peer_secrets).isdisjoint(theirs.peer_secrets)
        return (ours.places, ours.client_tokens) == (theirs.places, theirs.client_tokens)

    return same_cluster(ours.cluster_id, theirs.cluster_id, share_secrets)
