"""Tie a node's `state/` to one cluster, so that a restart cannot put another cluster's files into use.

The ID itself lives in `node.toml`, because a lost disk must not change it. See design/identity.md.
"""

from pathlib import Path

from ticketing.common.durable import write_atomically
from ticketing.common.inputs.values import cluster_id_problem
from ticketing.server.shell.log import Log
from ticketing.server.shell.state_dir import StateError

CLUSTER_ID = "cluster-id"


def refusal(folder: Path, own: str, offered: str) -> str:
    """Say why the node with this `state/` and the ID `own` refuses a `node.toml`, or return an empty string."""
    if not own or offered in ("", own):
        return ""
    return (
        f"node.toml belongs to another cluster: it names cluster {offered}, but this node is part of cluster {own};"
        " put this node's own files back, and give each cluster on this host its own node directory;"
        f" if cluster {own} is retired, stop this node, delete {folder}, and deliver the new cluster's files again"
    )


def at_start(folder: Path, offered: str) -> str:
    """Return the ID with which a node starts. As in a reload, a file without an ID leaves the node's ID as it is.

    Raises `StateError` if this `state/` has served a cluster with another ID. Blocks on the disk.
    """
    if problem := refusal(folder, recorded := _recorded(folder), offered):
        raise StateError(problem, configuration=True)
    return offered or recorded


def record(folder: Path, cluster_id: str, log: Log) -> None:
    """Note the ID in `state/`, if there is one. Blocks on the disk. A full disk must not keep a node from serving."""
    try:
        if cluster_id and _recorded(folder) != cluster_id:
            write_atomically(folder / CLUSTER_ID, f"{cluster_id}\n".encode())
    except OSError as error:
        message = "Cannot record the cluster's ID in the state directory. Check the disk."
        log("warning", "cluster ID not recorded", message=message, reason=str(error))


def _recorded(folder: Path) -> str:
    """The record only guards against a mix-up, so one that is missing or damaged is no reason to stay down."""
    try:
        text = (folder / CLUSTER_ID).read_text("ascii", "replace").strip()
    except OSError:
        return ""
    return "" if cluster_id_problem(text) else text
