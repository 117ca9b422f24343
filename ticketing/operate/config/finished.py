"""What `finish-upgrade` gives to each `node.toml`. Nothing here writes a file."""

from collections.abc import Sequence

from ticketing.operate.config.directory.journal import Changes
from ticketing.operate.config.external import as_external
from ticketing.operate.config.load import LoadedNode
from ticketing.operate.config.revision import read_revision, with_revision
from ticketing.protocol.releases import FINISHED
lazy from ticketing.operate.config.node_settings import checked_edits


def lacks_finish(node: LoadedNode, cluster_id: str) -> bool:
    """Return whether a node's file lacks what `finish-upgrade` has given to a cluster with this ID, or with none."""
    settings = node.settings.node
    return settings.cluster_version < FINISHED or bool(cluster_id and not settings.cluster_id)


def finishing(nodes: Sequence[LoadedNode], cluster_id: str) -> Changes:
    """Plan giving these nodes' files the cluster version of a finished upgrade, and this ID."""
    values = {"cluster.cluster_version": FINISHED, "cluster.cluster_id": cluster_id}
    changes = checked_edits([node.file for node in nodes], values)
    for node in nodes:
        # With the new version, writing these facts again turns their comments into keys.
        text = (changes[node.file] or b"").decode()
        if (revision := read_revision(text))[1]:
            text = with_revision(text, *revision)
        if node.external_certificate:
            text = as_external(text, node.pair_patterns())
        changes[node.file] = text.encode()
    return changes
