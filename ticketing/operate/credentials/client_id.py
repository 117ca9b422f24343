"""`config add-id`: put the cluster ID into the files that applications receive, or take it out again."""

from pathlib import Path

from ticketing.common.advice import cmd
from ticketing.common.inputs.files import read_bytes
from ticketing.common.inputs.layout import CLIENT_FILE
from ticketing.common.inputs.problems import ConfigError
from ticketing.common.paths import exists
from ticketing.operate.config.check import different_ids
from ticketing.operate.config.credentials.exports import prepare_exports
from ticketing.operate.config.credentials.secret_files import user_file
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.identity import id_of, with_id
from ticketing.operate.console.errors import usage_error
from ticketing.operate.credentials.delivery import delivery_for


def set_client_id(cluster: ClusterDirectory, *, present: bool) -> tuple[str, list[Path]]:
    """Add or remove the ID. Return the ID that the client files now have, and the files that changed."""
    with cluster.lock(despite_conflict=True):
        if (file := user_file(cluster.root, "client")) is None:
            hint = "pass the cluster directory with --config; if the file is lost, run " + cmd.CONFIG_REBUILD
            raise usage_error(f"{cluster.root} has no {CLIENT_FILE}", hint=hint)
        cluster_id = _required_id(cluster, file) if present else ""
        changes = with_id(file, cluster_id) | prepare_exports(cluster, cluster_id=cluster_id)
        changed = [path for path, data in changes.items() if not exists(path) or read_bytes(path) != data]
        cluster.commit(changes)
        delivery_for(cluster).publish()
    return cluster_id, changed


def _required_id(cluster: ClusterDirectory, client_file: Path) -> str:
    nodes = cluster.nodes()
    if problems := different_ids([*(node.file for node in nodes), client_file]):
        raise ConfigError(problems, problems[0].hint)
    if not (cluster_id := id_of(nodes)):
        raise usage_error(
            "cannot add the cluster's ID to the client files, because the nodes' files have none",
            hint="give the cluster its ID with " + cmd.FINISH_UPGRADE + ", and then run this command again",
        )
    return cluster_id
