"""The directory of the node that replaces another, from its preparation until it is the node's directory."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path

from ticketing.admin.client import operator
from ticketing.admin.leader import new_id
from ticketing.admin.models import NodeStatus, to_int
from ticketing.cli.commands import membership
from ticketing.cli.errors import CommandFailed, say, usage_error, warn
from ticketing.cli.local.owner import node_owner
from ticketing.cli.local.processes import node_pid
from ticketing.cli.remote import ssh
from ticketing.cli.remote.push import ssh_targets
from ticketing.config import replacement
from ticketing.config.directory.cluster import ClusterDirectory, PendingReplacement
from ticketing.config.load import LoadedNode, load_node
from ticketing.config.node_list import with_node
from ticketing.config.topology import node_addresses
from ticketing.inputs.layout import NODE_FILE, STATE_FOLDER
from ticketing.node.settings import NodeList, NodeSpec, OperatorCommand
from ticketing.node.state import features
from ticketing.node.state_files import REPLACE


class Successor:
    """One node's replacement in the cluster directory. Methods that change files need its lock."""

    def __init__(
        self, cluster: ClusterDirectory, name: str, directory: Path | None, host: str | None, *, here: bool
    ) -> None:
        """`directory`, `host` and `here` are the values of `--dir`, `--host` and `--start`."""
        self.cluster, self.name = cluster, name
        self._host, self._here, self._home = host, here, cluster.root / name
        unfinished = replacement.unfinished_replacements(cluster).get(name)
        if self.pending and self.pending.recorded:
            unfinished = cluster.root / self.pending.directory
        if directory and unfinished and directory.resolve() != unfinished.resolve():
            raise usage_error(
                f"a replacement is already prepared in {unfinished}", hint="resume it, or use --undo"
            )
        self._prepared = unfinished or directory or replacement.default_folder(cluster.root, name)

    @property
    def pending(self) -> PendingReplacement | None:
        """The record of this replacement in `operations.json`."""
        return self.cluster.operations.replacements.get(self.name)

    @property
    def recorded(self) -> bool:
        """Whether the local files list the new node."""
        return self.pending is not None and self.pending.recorded

    @property
    def directory(self) -> Path:
        """Where the new node's files are now."""
        return self._home if self.recorded and not self._prepared.exists() else self._prepared

    def next_generation(self, nodes: NodeList, statuses: Sequence[NodeStatus]) -> int:
        """Return an unused generation, or 0 while a node that stays is too old to read one."""
        others = [status for status in statuses if status.place != self.name]
        members = [member for status in others for member in status.raft.members if member.place != self.name]
        levels = [status.feature_level for status in others]
        levels += [features.level_of(to_int(member.incarnation) or 0) for member in members]
        if nodes.generation or min(levels, default=0) >= features.RESIZE:
            return max(nodes.generation, self.cluster.operations.generation) + 1
        return 0

    def prepare(
        self,
        nodes: NodeList,
        generation: int,
        reason: str,
        old_node_id: str | None,
        confirm: Callable[[], None],
        domain_id: str = "",
    ) -> None:
        """Create the directory, or refresh its credentials. A new one is made only after `confirm` returns.

        Other domains than `domain_id` admit the node only after an announcement, because they know of no undo.
        """
        cluster, resuming, old = self.cluster, self._prepared.exists(), self._old_node()
        spec = replacement.plan_addresses(cluster.root, self.name, self._prepared, self._host)
        if self._here and self._old_node_uses(spec) and node_pid(self._prepared) is None:
            hint = f"stop it first with `ticketing node stop --node {self.name}`, or move it with --host"
            raise CommandFailed(f"{self.name} is still running on these ports", hint=hint)
        if self._here and old:
            node_owner(old.file)  # Raises if the node could not run as its owner.
        if old and not resuming:
            membership.require_empty(self._target(spec))
            confirm()
            command = OperatorCommand(
                command_id=f"{new_id()}@{domain_id}", who=operator(), why=reason or "ticketing node replace"
            )
            listed = with_node(nodes, spec._replace(generation=generation))
            replacement.prepare(cluster.root, old, listed, self.name, self._prepared, command)
            if not generation:
                warn(
                    "a node runs an older version, which cannot refuse the old host; never start that host again"
                )
        if not resuming or self.pending is None:
            relative = os.path.relpath(self._prepared.resolve(), cluster.root.resolve())
            cluster.operations.replacements[self.name] = PendingReplacement(relative, old_node_id)
        if resuming and old:
            replacement.refresh_credentials(cluster, old, self._prepared)
        cluster.commit()

    def deliver(self, *, start: bool) -> None:
        """Copy the files to the new host. With `start`, also start the node or say how to."""
        spec = load_node(self.directory).spec
        membership.deliver(self.cluster, self.directory, self._target(spec))
        if start:
            if not self.recorded and self._old_node_uses(spec):
                say(f"stop the old node, which uses the same ports: ticketing node stop {self.name}")
            membership.start(self.directory, self._target(spec), here=self._here)

    def record(self, nodes: NodeList, *, form: bool = False) -> None:
        """Write a list that has the new node into the local files."""
        assert self.pending is not None
        changes = membership.plan_record(self.cluster, nodes, [load_node(self._prepared)])
        self.pending.recorded, self.pending.form = True, form
        self.cluster.commit(changes | {self._prepared / STATE_FOLDER / REPLACE: None})

    def adopt(self) -> None:
        """After `record`, retire the old directory and update the hosts."""
        membership.complete(self.cluster, {self.name: self._prepared})

    def forget(self) -> None:
        """End the replacement, and delete the directory unless it was recorded."""
        if not self.recorded:
            replacement.discard(self._prepared)
        self.cluster.operations.replacements.pop(self.name, None)
        self.cluster.commit()

    def _target(self, spec: NodeSpec) -> ssh.Target | None:
        target, old = None if self._here else ssh_targets(self.cluster.root).get(self.name), self._old_node()
        moves = old is not None and node_addresses(old.spec) != node_addresses(spec)
        return membership.new_host(self.cluster, spec) if target and moves else target

    def _old_node(self) -> LoadedNode | None:
        """Return None if an interrupted command has already moved the directory."""
        return load_node(self._home) if (self._home / NODE_FILE).is_file() else None

    def _old_node_uses(self, spec: NodeSpec) -> bool:
        """Return whether the old process runs on this machine with the new node's addresses."""
        old = self._old_node()
        return old is not None and old.spec.peer == spec.peer and node_pid(self._home) is not None
