"""The steps that `node replace` and `resize` share. Each can be repeated after an interruption.

A new node gets a prepared directory. The other files change only once the cluster has committed the new node list.
Steps that take a `ClusterDirectory` need its lock.
"""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from ticketing.admin import models
from ticketing.cli.credentials.reload import reload_node
from ticketing.cli.errors import CommandFailed, ExitCode, say, warn
from ticketing.cli.local.processes import LOG, last_lines, node_pid, start_detached
from ticketing.cli.output import write_json
from ticketing.cli.polling import attempts
from ticketing.cli.remote import ssh
from ticketing.cli.remote.push import add_initial_state, plan_host, plan_push, push, ssh_target, ssh_targets
from ticketing.config import replacement
from ticketing.config.credentials.exports import prepare_exports
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.directory.journal import Changes
from ticketing.config.load import LoadedNode, load_node
from ticketing.config.node_list import admin_entry, is_adoptable, list_changes, local_list, newest
from ticketing.inputs.addresses import is_loopback, parse_address
from ticketing.inputs.client_file import read_admin_file
from ticketing.inputs.layout import ADMIN_FILE, STATE_FOLDER
from ticketing.inputs.problems import ConfigError
from ticketing.node.settings import NodeList, NodeSpec
from ticketing.node.state_files import REPLACE

EXIT_WAIT_S = 10.0
POLL_S = 0.3
ANNOUNCEMENTS_MAX = 10
"""How often in a row a command repeats a request that the leader does not keep."""


def as_node_list(reported: models.NodeList) -> NodeList:
    """Convert a list from the admin API. That of an older node is empty."""
    specs = (
        NodeSpec(node.place, node.client or "", node.peer or "", node.admin or "", node.generation)
        for node in reported.nodes
    )
    return NodeList(reported.generation, tuple(specs))


def cluster_list(cluster: ClusterDirectory, statuses: Iterable[models.NodeStatus]) -> NodeList:
    """Return the newest list that the local files or any node has."""
    return newest([local_list(cluster), *(as_node_list(status.membership.node_list) for status in statuses)])


def require_current(cluster: ClusterDirectory, nodes: NodeList) -> None:
    """Refuse to work from a directory that has missed a change, because its credentials may be outdated too."""
    if nodes.generation > local_list(cluster).generation and not replacement.unfinished_changes(cluster):
        raise CommandFailed(
            f"the cluster was changed from another copy of {cluster.root}, so this one is out of date",
            ExitCode.UNHEALTHY,
            hint="use that copy, or rebuild this one as docs/operations/set-up.md describes",
        )


def has_joined(prepared: Path, nodes: NodeList) -> bool:
    """Return whether a list has a prepared node. Without a generation, the node may look like its predecessor."""
    spec = load_node(prepared).spec
    return spec.generation > 0 and spec in nodes.nodes


def new_host(cluster: ClusterDirectory, spec: NodeSpec) -> ssh.Target | None:
    """Return the SSH target of a node at a new address, if the cluster uses SSH."""
    if not (file := cluster.root / ADMIN_FILE).is_file():
        return None
    admin = read_admin_file(file)
    entry = admin_entry(admin.entries, spec)
    return ssh_target(entry, admin.push) if entry.ssh else None


def require_empty(target: ssh.Target | None) -> None:
    """Check that a new node's host can be reached and holds no earlier installation of that node."""
    if target and ssh.inspect(target, (), STATE_FOLDER).state:
        hint = "if that node is a member and intact, start it; otherwise stop it and delete that directory"
        raise CommandFailed(f"{target} already holds a node's state", hint=hint)


def deliver(cluster: ClusterDirectory, directory: Path, target: ssh.Target | None) -> None:
    """Copy a new node's files to its host, if it has an SSH target."""
    if target:
        plan = plan_host(cluster, load_node(directory), target)
        add_initial_state(plan, REPLACE)
        push(cluster, [plan])


def start(directory: Path, target: ssh.Target | None, *, here: bool) -> None:
    """Start a new node on this machine, or tell the operator how to start it."""
    if node_pid(directory) is not None:
        return
    spec = load_node(directory).spec
    host = parse_address(spec.client).host
    if here:
        say(f"started {spec.name} as process {start_detached(directory)}; its log is {directory / LOG}")
    elif target:
        say(f"start {spec.name} on {host}: systemctl enable --now ticketing@{spec.name}")
    elif is_loopback(host):
        say(
            f"start {spec.name} in another terminal: ticketing node start --config {shlex.quote(str(directory))}"
        )
    else:
        say(f"copy {directory} to {host} and run there: ticketing node start --config {directory.name}")


class Progress:
    """Prints what changes while a command waits, and watches the new nodes that run on this machine."""

    def __init__(self, directories: Iterable[Path], *, as_json: bool) -> None:
        self._as_json = as_json
        self._shown: set[str] = set()
        self.local = [directory for directory in directories if node_pid(directory) is not None]

    def show(self, lines: Mapping[str, object]) -> None:
        """Print each line that the previous call did not have, or its JSON value."""
        for line, value in lines.items():
            if line not in self._shown:
                write_json(value) if self._as_json else say(line)
        self._shown = set(lines)

    def require_running(self) -> None:
        """Fail if a local process has exited."""
        for directory in self.local:
            if directory.exists() and node_pid(directory) is None:
                hint = "fix the cause and run this again with --start, or cancel with --undo"
                raise CommandFailed(f"the new process exited:\n{last_lines(directory / LOG)}", hint=hint)


def plan_record(cluster: ClusterDirectory, nodes: NodeList, joined: Sequence[LoadedNode]) -> Changes:
    """Return the changes that write a committed list into the local files."""
    changes = list_changes(cluster, nodes, joined)
    for node in cluster.all_nodes():
        # Records the hosts' files as ours before the local ones change. `complete` reports a host that fails.
        with contextlib.suppress(CommandFailed, ConfigError):
            if (
                node.file in changes
                and node.spec in nodes.nodes
                and node.name not in cluster.operations.pushes
            ):
                push(cluster, [plan for plan in plan_push(cluster, [node]) if not plan.changed])
    return changes


def complete(cluster: ClusterDirectory, joined: Mapping[str, Path], removed: Iterable[str] = ()) -> None:
    """After `plan_record`'s changes: move the directories, and bring the files to every node that can be reached."""
    root = cluster.root
    for name in removed:
        wait_for_exit(root / name)
        if former := replacement.retire(root, name):
            say(f"moved the directory of {name} to {former}")
    for name, prepared in joined.items():
        if (
            is_adoptable(root, prepared)
            and prepared.exists()
            and prepared.resolve() != (root / name).resolve()
        ):
            wait_for_exit(root / name)
            if former := replacement.adopt(root, name, prepared, running=node_pid(prepared) is not None):
                say(f"{root / name} now holds the new node; the old directory is {former}")
    cluster.commit(prepare_exports(cluster))
    targets = ssh_targets(root)
    for node in cluster.all_nodes():
        # A node that misses this learns the list from its peers.
        try:
            push(cluster, plan_push(cluster, [node]))
        except (CommandFailed, ConfigError) as error:
            warn(f"{error}; update {node.name} later with `ticketing config push`")
        if node.name in targets or node_pid(node.file.parent) is not None:
            reload_node(node, "the node list changed")


def wait_for_exit(directory: Path) -> bool:
    """Give a local process that has left the cluster time to exit. Return whether none is running."""
    return any(node_pid(directory) is None for _ in attempts(EXIT_WAIT_S, POLL_S))
