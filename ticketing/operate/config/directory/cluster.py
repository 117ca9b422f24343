"""A cluster directory as operator commands see it: its nodes and the operations in progress."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

from ticketing.common.inputs.cluster_above import cluster_above_hint
from ticketing.common.inputs.layout import (
    ADMIN_FILE,
    CA_FOLDER,
    CLIENT_FILE,
    NODE_FILE,
    OPERATIONS_FILE,
    TOKEN_CHANGES_FILE,
)
from ticketing.common.inputs.problems import ConfigError, config_error
from ticketing.common.inputs.values import parse_node_name
from ticketing.common.paths import exists, is_file
from ticketing.operate.config.directory.find import node_paths, search_path
from ticketing.operate.config.directory.journal import Changes, commit, lock_directory
from ticketing.operate.config.directory.record_files import encoded, read_operations, read_token_changes
from ticketing.operate.config.directory.records import Operations, TokenChanges
from ticketing.operate.config.load import LoadedNode, load_node
from ticketing.protocol.reports.platforms import directory_hint


class ClusterDirectory:
    """A cluster directory, or one node directory in it. Nodes are read from disk on every call."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()
        """The directory that the operator chose. If it is a node directory, it selects only that node."""
        self.root = self.path.parent if _is_node_in_cluster(self.path) else self.path
        """The directory of the whole cluster, which has the records and the lock."""
        self.operations = Operations()
        """Callers modify this under the lock, and `commit` saves it."""
        self.operations_conflict: ConfigError | None = None
        """Set while `operations.json` has a merge conflict. `operations` then has both sides, and is not saved."""
        self._load_operations()
        self.token_changes = TokenChanges()
        """Like `operations`, but saved only while there is no `token_changes_error`."""
        self.token_changes_error: ConfigError | None = None
        """Why `token-changes.json` could not be read or saved."""
        self._load_token_changes()

    @classmethod
    def open(cls, path: Path | None) -> ClusterDirectory:
        """Open the directory that the lookup found. Raise `ConfigError` if it has no nodes, or if there is none."""
        candidates = search_path(Path.cwd()) if path is None else [path]
        for candidate in candidates:
            if node_paths(candidate):
                return cls(candidate)
        above = cluster_above_hint() if path is None else ""
        raise config_error(
            f"found no {NODE_FILE} in {' or '.join(map(str, candidates))}, nor in a subdirectory",
            hint=directory_hint(above or "pass a node or cluster directory with --dir"),
        )

    def nodes(self, only: str | None = None) -> list[LoadedNode]:
        """Load the nodes under `path`, or only the one that `--node` names."""
        nodes = [load_node(file) for file in node_paths(self.path)]
        if only is None:
            return nodes
        if selected := [node for node in nodes if node.name == parse_node_name(only)]:
            return selected
        raise config_error(f"there is no {parse_node_name(only)} in {self.path}", key="--node")

    def whole(self) -> ClusterDirectory:
        """Return a view that selects every node, for changes that must be equal on all."""
        return ClusterDirectory(self.root)

    def select_all(self) -> None:
        """Like `whole`, for a directory that is already locked."""
        self.path = self.root

    def name(self) -> str:
        """Return the names in the nodes' files, normally one or none. A damaged file may be about to be replaced."""
        return ", ".join(sorted({node.model.cluster.name for node in self.readable_nodes()} - {""}))

    def readable_nodes(self) -> list[LoadedNode]:
        """Like `all_nodes`, but skip each node whose files are damaged."""
        nodes = []
        for file in node_paths(self.root):
            with contextlib.suppress(ConfigError):
                nodes.append(load_node(file))
        return nodes

    def all_nodes(self) -> list[LoadedNode]:
        """Load every node of the cluster directory, even if `path` selects one."""
        return [load_node(file) for file in node_paths(self.root)]

    @contextlib.contextmanager
    def lock(self, *, despite_conflict: bool = False) -> Iterator[None]:
        """Exclude other commands. Anything that was read before taking the lock may be stale.

        `despite_conflict` is for a command that needs to record nothing in `operations.json`, such as a revocation.
        """
        with lock_directory(self.root):
            self._load_operations()
            if self.operations_conflict and not despite_conflict:
                raise self.operations_conflict
            self._load_token_changes()
            yield

    def commit(self, changes: Changes | None = None) -> None:
        """Write `changes`, `operations` and `token_changes` as one unit."""
        required = dict(changes or {})
        if not self.operations_conflict:
            required[self.root / OPERATIONS_FILE] = encoded(self.operations)
        optional = {self.root / TOKEN_CHANGES_FILE: encoded(self.token_changes)}
        for error in commit(self.root, required, None if self.token_changes_error else optional):
            self.token_changes_error = ConfigError(error.problems, error.hint or "make it writable")

    def _load_operations(self) -> None:
        self.operations, self.operations_conflict = read_operations(self.root / OPERATIONS_FILE)

    def _load_token_changes(self) -> None:
        self.token_changes, self.token_changes_error = read_token_changes(self.root / TOKEN_CHANGES_FILE)


def _is_node_in_cluster(path: Path) -> bool:
    """A node directory that was copied to its host has no cluster directory above it."""
    in_cluster = any(exists(path.parent / name) for name in (CLIENT_FILE, ADMIN_FILE, CA_FOLDER))
    return in_cluster and is_file(path / NODE_FILE)
