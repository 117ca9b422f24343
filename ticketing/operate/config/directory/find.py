"""Find node directories and tell whether their nodes are running."""

import contextlib
import os
import re
from pathlib import Path
from typing import Any, NamedTuple

from ticketing.common.inputs.cluster_above import cluster_above_hint
from ticketing.common.inputs.layout import ADMIN_FILE, CLIENT_FILE, CLUSTER_FOLDER, NODE_FILE, STATE_FOLDER
from ticketing.common.inputs.problems import ConfigError, config_error
from ticketing.common.inputs.reader import read_toml
from ticketing.common.inputs.values import parse_node_name
from ticketing.common.paths import is_dir, is_file

# The lookup of a client-only install uses this module, and lacks the node's dependencies.
lazy from ticketing.server.shell.state_dir import LOCK, running_pid

_NODE_NAME = re.compile(r"node-\d+")


class Chosen(NamedTuple):
    """The configuration file of the node to start, and a note that explains the choice."""

    file: Path
    note: str = ""


def choose_node(here: Path, config: Path | None = None, node: str | None = None) -> Chosen:
    """Select the node for `node start`, or raise `ConfigError` with the search path.

    `config` is a node's file, a node directory or a cluster directory. Without `node`, the first node that
    is not running is selected.
    """
    if config is not None and not is_dir(config):
        return Chosen(_check_name(config, node))
    folders = [config] if config is not None else search_path(here)
    for folder in folders:
        if is_file(folder / NODE_FILE):
            return Chosen(_check_name(folder / NODE_FILE, node))
        if files := node_files(folder):
            return _choose_from(folder, files, node)
    looked = ", ".join(str(folder / NODE_FILE) for folder in folders)
    above = cluster_above_hint() if config is None else ""
    raise config_error(
        f"no node is configured here (looked for {looked} and for node subdirectories)",
        hint=above
        or "create a cluster with `ticketing init`, or pass a node's file or directory with --config",
    )


def node_files(folder: Path) -> dict[str, Path]:
    """Map the name of each node directory in `folder` to its `node.toml`, in numeric order.

    A copy beside the original, such as `node-1.bak`, is left out.
    """
    found = {child.name: child / NODE_FILE for child in _children(folder) if _has_node_file(child)}
    return {name: found[name] for name in sorted(found, key=_order) if not _is_copy(name, found)}


def node_paths(folder: Path) -> list[Path]:
    """Return the `node.toml` of a node directory, or those of a cluster directory."""
    own = folder / NODE_FILE
    return [own] if is_file(own) else list(node_files(folder).values())


def _is_copy(name: str, files: dict[str, Path]) -> bool:
    # Two directories with regular names and the same node are a mistake, which the callers report.
    if not _NODE_NAME.fullmatch(name):
        with contextlib.suppress(ConfigError):
            place = _node_table(files[name]).get("place")
            return isinstance(place, str) and place != name and place in files
    return False


def search_path(here: Path, named: Path | None = None) -> list[Path]:
    """Return the directories in which commands look for nodes, best first. `named` is from `TICKETING_CONFIG`.

    A directory that only has node directories comes last, because those may be copies of a cluster directory's.
    """
    folders = [here, here / CLUSTER_FOLDER, *([named] if named else ())]
    own_files = (NODE_FILE, CLIENT_FILE, ADMIN_FILE)
    return sorted(
        folders, key=lambda folder: not any(os.access(folder / name, os.F_OK) for name in own_files)
    )


def is_running(file: Path) -> bool:
    """Whether a process holds the state directory of the node that `file` configures."""
    table = _node_table(file)
    state = table.get("state", STATE_FOLDER)
    return running_pid(file.parent / (state if isinstance(state, str) else STATE_FOLDER)) is not None


def has_run(file: Path) -> bool:
    """Whether a node has ever run from the directory of `file`. A state directory elsewhere does not show that."""
    return os.access(file.parent / STATE_FOLDER / LOCK, os.F_OK)


def _check_name(file: Path, node: str | None) -> Path:
    if node is not None and is_file(file):
        place = _node_table(file).get("place")
        if isinstance(place, str) and place != parse_node_name(node):
            raise config_error(
                f"is the file of {place}, not of {parse_node_name(node)}", file=file, key="node.place"
            )
    return file


def _node_table(file: Path) -> dict[str, Any]:
    table = read_toml(file).data.get("node")
    return table if isinstance(table, dict) else {}


def _choose_from(folder: Path, files: dict[str, Path], node: str | None) -> Chosen:
    if node is not None:
        name = parse_node_name(node)
        if name not in files:
            raise config_error(
                f"has no {name}; its nodes are {', '.join(files)}",
                file=folder,
                key="--node",
                hint="if its directory is lost, see docs/operations/replace-a-node.md",
            )
        return Chosen(files[name])
    running = [name for name, file in files.items() if is_running(file)]
    free = [name for name in files if name not in running]
    if not free:
        raise config_error(f"every node here is running already ({', '.join(running)})", file=folder)
    others = f" (already running: {', '.join(running)})" if running else ""
    return Chosen(
        files[free[0]], f"starting {free[0]} of {', '.join(files)}{others}" if len(files) > 1 else ""
    )


def _has_node_file(folder: Path) -> bool:
    try:
        return is_file(folder / NODE_FILE)
    except OSError:
        # Skip unreadable directories such as lost+found. Keep an unreadable node directory, so that
        # reading it fails with a clear error and no command mistakes the other nodes for the whole cluster.
        return bool(_NODE_NAME.fullmatch(folder.name))


def _children(folder: Path) -> list[Path]:
    try:
        return list(folder.iterdir())
    except OSError:
        return []


def _order(name: str) -> tuple[str, int]:
    number = re.search(r"(\d+)$", name)
    return (name[: number.start()], int(number[1])) if number else (name, 0)
