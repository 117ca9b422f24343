"""Refuse to send files from before `finish-upgrade` to a cluster that has finished it. See design/identity.md.

Such files lack the cluster version, the ID and the list of revoked secrets. `finish-upgrade` changes no credential, so
the token revision does not show that they are out of date.
"""

from collections.abc import Iterable, Sequence

from ticketing.common.advice import Prose, cmd
from ticketing.common.inputs.layout import ADMIN_FILE
from ticketing.operate.config.finished import lacks_finish
from ticketing.operate.config.load import LoadedNode
from ticketing.operate.config.stored_form import takes_keys
from ticketing.operate.console.errors import CommandFailed, ExitCode
from ticketing.operate.remote import ssh
from ticketing.operate.remote.other_cluster import Identity
from ticketing.protocol.releases import FINISHED
from ticketing.protocol.reports.models import NodeStatus


def require_fit_for_nodes(nodes: Sequence[LoadedNode], statuses: Iterable[NodeStatus], update: Prose) -> None:
    """Fail if a running node has finished the upgrade, but these files have not. `update` says how to update them."""
    for status in statuses:
        cluster_id = status.cluster_id or ""
        finished = cluster_id or status.cluster_version >= FINISHED
        if finished and any(lacks_finish(node, cluster_id) for node in nodes):
            raise _refusal(status.place, cluster_id, update, "")


def require_fit_for_host(node: LoadedNode, target: ssh.Target, node_file: bytes) -> None:
    """Fail if the host's `node.toml`, which has this content, has finished the upgrade, but the node's file has not."""
    cluster_id = Identity.read(node_file).cluster_id
    if takes_keys(node_file.decode(errors="replace")) and lacks_finish(node, cluster_id):
        # Without an answer from a node, `finish-upgrade` could derive another ID.
        first = cluster_id and f"set cluster_id to {cluster_id} in {ADMIN_FILE}, and then "
        update = "take the current files from the hosts with " + cmd.CONFIG_PULL
        raise _refusal(str(target), cluster_id, update, first)


def _refusal(witness: str, cluster_id: str, update: Prose, first: str) -> CommandFailed:
    facts = f"cluster version {FINISHED}" + (cluster_id and f" and the cluster ID {cluster_id}")
    return CommandFailed(
        f"this directory is from before the upgrade was finished: {witness} has {facts}, which its files would remove",
        ExitCode.UNHEALTHY,
        hint=update
        + f"; to keep this directory's files instead, {first}run "
        + cmd.FINISH_UPGRADE(files_only=True)
        + "; afterwards, run this command again",
    )
