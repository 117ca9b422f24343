"""Reads the cluster directory that deployment files are generated from."""

from pathlib import Path
from typing import NamedTuple

from ticketing.common.inputs.cluster_above import cluster_above_hint
from ticketing.common.inputs.problems import ConfigError, config_error
from ticketing.operate.config.check import promoted_tokens
from ticketing.operate.config.directory import cluster as directory
from ticketing.operate.config.directory.find import node_files
from ticketing.operate.config.load import LoadedNode, load_node
from ticketing.operate.config.replacement import unfinished_replacements
from ticketing.server.node.settings import NodeSpec

STOP_MARGIN_S = 35
"""The time that a supervisor allows beyond `node.stop_wait_s`, in which the node saves its state."""


class DeployedCluster(NamedTuple):
    """A validated cluster directory."""

    path: Path
    specs: tuple[NodeSpec, ...]
    nodes: dict[str, LoadedNode]
    """Each node's configuration, by node name."""

    @property
    def stop_timeout_s(self) -> int:
        """How long a supervisor should wait before killing a node: 60 s with the default `stop_wait_s`."""
        return max(node.model.node.stop_wait_s for node in self.nodes.values()) + STOP_MARGIN_S


def read_cluster(path: Path) -> DeployedCluster:
    """Load every node's configuration. Raise `ConfigError` if one is missing, invalid or inconsistent."""
    nodes = {name: load_node(file) for name, file in node_files(path).items()}
    if not nodes and (above := cluster_above_hint()):
        raise config_error("is not a cluster directory", file=path, hint=above)
    if not nodes:
        raise config_error("is not a cluster directory; run `ticketing init`, or pass --dir", file=path)
    first = next(iter(nodes.values()))
    specs = first.settings.node.places
    for spec in specs:
        node = nodes.get(spec.name)
        if node is None or node.settings.node.place != spec.name:
            raise config_error(f"has no configuration for {spec.name}; restore its directory", file=path)
        if node.settings.node.cluster != first.settings.node.cluster:
            raise config_error(f"differs from {first.file}; make them equal", file=node.file, key="cluster")
        if problems := promoted_tokens(node, nodes.values()):
            raise ConfigError(problems)
    # New nodes must run from their prepared directories before a replacement or a resize can commit.
    cluster = directory.ClusterDirectory(path)
    prepared = unfinished_replacements(cluster)
    if (resize := cluster.operations.resize) and not resize.recorded:
        prepared |= {name: path / folder for name, folder in resize.directories.items()}
    nodes = {spec.name: nodes[spec.name] for spec in specs}
    nodes |= {name: load_node(folder) for name, folder in prepared.items()}
    return DeployedCluster(path.absolute(), tuple(node.spec for node in nodes.values()), nodes)
