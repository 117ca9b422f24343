"""Find out how far the replacements and the resize of a cluster directory have come, so that advice advances them."""

from pathlib import Path

from ticketing.common.inputs.client_file import read_admin_file
from ticketing.common.inputs.layout import ADMIN_FILE, NODE_FILE
from ticketing.common.inputs.problems import ConfigError
from ticketing.common.paths import is_file
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.find import is_running
from ticketing.operate.config.load import load_node
from ticketing.operate.config.replacement import being_replaced, unfinished_replacements
from ticketing.protocol.reports.platforms import Platform, UnfinishedChange
from ticketing.server.node.settings import NodeSpec


def unfinished_changes_in(folder: Path) -> tuple[UnfinishedChange, ...]:
    """Describe the unfinished changes for advice, which must not fail: a directory that cannot be read has none."""
    try:
        cluster = ClusterDirectory(folder)
        prepared = unfinished_replacements(cluster)
        changes = [_replacement(cluster, name, prepared.get(name)) for name in being_replaced(cluster)]
        if resize := cluster.operations.resize:
            starts_here = any(_starts_here(cluster, spec, prepared.get(spec.name)) for spec in resize.add)
            changes.append(UnfinishedChange(removes=tuple(resize.remove), starts_here=starts_here))
    except ConfigError, OSError, ValueError:
        return ()
    return tuple(changes)


def _replacement(cluster: ClusterDirectory, name: str, prepared: Path | None) -> UnfinishedChange:
    pending, home = cluster.operations.replacements.get(name), cluster.root / name
    if pending is None or pending.spec is None:
        return UnfinishedChange(name)
    if not _starts_here(cluster, pending.spec, prepared or home):
        return UnfinishedChange(name, forms=pending.form)
    old_runs = is_file(home / NODE_FILE) and is_running(home / NODE_FILE)
    in_the_way = old_runs and load_node(home).spec.client == pending.spec.client
    return UnfinishedChange(name, starts_here=True, old_in_the_way=in_the_way, forms=pending.form)


def _starts_here(cluster: ClusterDirectory, spec: NodeSpec, directory: Path | None) -> bool:
    """Return whether `--start` is the way to start a new node. `directory` is None if it has no files yet."""
    if Platform.of([spec.client]) is not Platform.LOCAL:
        return False
    admin = cluster.root / ADMIN_FILE
    if is_file(admin) and any(entry.ssh for entry in read_admin_file(admin).entries):
        return False
    return directory is None or not is_running(directory / NODE_FILE)
