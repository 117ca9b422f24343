"""The `ticketing node replace` command.

It prepares a node directory, announces the replacement to the leader, and waits until the new process is a voter.
Every step can be interrupted and repeated. `--undo` cancels the replacement until the leader swaps the voters.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import time
from pathlib import Path
from typing import Annotated

import typer

from ticketing.admin.client import AdminAccess, call, operator
from ticketing.admin.errors import AdminError
from ticketing.admin.leader import LeaderClient, new_id
from ticketing.admin.models import Change, Member, Members, objects, parse
from ticketing.cli.arguments import wants_json
from ticketing.cli.commands.node.list import describe_change
from ticketing.cli.completers import complete_node
from ticketing.cli.confirm import confirm
from ticketing.cli.credentials.reload import reload_node
from ticketing.cli.errors import CommandFailed, ExitCode, say, usage_error, warn
from ticketing.cli.local.owner import node_owner
from ticketing.cli.local.processes import LOG, last_lines, node_pid, start_detached
from ticketing.cli.options import (
    AdminConfig,
    Config,
    Output,
    Reason,
    Yes,
    admin_access_and_directory,
    example,
    find_node,
    new_app,
)
from ticketing.cli.output import write_json, write_line
from ticketing.cli.remote import ssh
from ticketing.cli.remote.push import add_initial_state, plan_host, plan_push, push, ssh_targets
from ticketing.config import replacement
from ticketing.config.directory.cluster import ClusterDirectory, PendingReplacement
from ticketing.config.load import LoadedNode, load_node
from ticketing.inputs.addresses import is_loopback, parse_address
from ticketing.inputs.client_file import ConnectionFlags
from ticketing.inputs.layout import NODE_FILE, REPLACEMENTS_FOLDER, STATE_FOLDER
from ticketing.inputs.problems import ConfigError
from ticketing.node.settings import NodeSpec, OperatorCommand
from ticketing.node.state_files import REPLACE

EXIT_WAIT_S = 10.0
POLL_S = 0.3
ANNOUNCEMENTS_MAX = 10

app = new_app()


@app.command(epilog=example("ticketing node replace --node 2 --host d.example --reason 'bad disk'"))
def replace(
    node: Annotated[
        str, typer.Option("--node", metavar="N", help="The node: 2 or node-2.", autocompletion=complete_node)
    ],
    host: Annotated[
        str | None,
        typer.Option("--host", metavar="HOST", help="Move the node to this host, with the same ports."),
    ] = None,
    folder: Annotated[
        Path | None,
        typer.Option("--dir", metavar="DIR", help="The directory to prepare. Default: under replacements/."),
    ] = None,
    start: Annotated[
        bool, typer.Option("--start", help="Start the new node on this machine, detached.")
    ] = False,
    undo: Annotated[
        bool, typer.Option("--undo", help="Cancel a replacement whose node does not vote yet.")
    ] = False,
    wait: Annotated[bool, typer.Option("--wait/--no-wait", help="Wait until the new node votes.")] = True,
    reason: Reason = "",
    yes: Yes = False,
    config: Config = None,
    admin_config: AdminConfig = None,
    output: Output = "text",
) -> int:
    """Replace a node or move it to another host.

    Prepares a node directory, pushes it if admin.toml has an SSH target, and shows the new node's progress.
    Run it again to resume. A node whose directory is intact needs no replacement: start it.
    """
    as_json = wants_json(output)
    access, root = admin_access_and_directory(ConnectionFlags(config=config, admin_config=admin_config))
    cluster, name = ClusterDirectory(root), find_node(access, node)[0]
    with cluster.lock():
        job = Replacement(access, cluster, name, folder)
        joined = False
        if undo:
            job.undo(reason)
        else:
            joined = job.begin(host, reason, start=start, yes=yes)
    result: dict[str, object]
    if undo:
        result, text = {"state": "undone"}, f"the replacement of {name} is cancelled"
    elif joined or wait:
        if not joined:
            job.wait(as_json=as_json)  # Without the lock, so that another terminal can run --undo.
        with cluster.lock():
            node_id = job.finish()
        result, text = {"state": "done", "node_id": node_id}, f"{name} is replaced; its node id is {node_id}"
    else:
        result = {"state": "announced", "folder": str(job.directory)}
        text = f"{name} is ready to start; afterwards, run this command again without --no-wait"
    if as_json:
        write_json({"place": name, **result})
    else:
        write_line(text)
    return ExitCode.DONE


class Replacement:
    """The replacement of one node. All methods except `wait` need the lock of the cluster directory."""

    def __init__(
        self, access: AdminAccess, cluster: ClusterDirectory, name: str, directory: Path | None
    ) -> None:
        self._access, self._cluster, self._name = access, cluster, name
        self._leader = LeaderClient(access)
        self._route = f"/v1/members/{name}/replace"
        self._home = cluster.root / name
        unfinished = replacement.unfinished_replacements(cluster).get(name)
        if directory and unfinished and directory.resolve() != unfinished.resolve():
            raise usage_error(
                f"a replacement is already prepared in {unfinished}", hint="resume it, or use --undo"
            )
        self.directory = unfinished or directory or replacement.default_folder(cluster.root, name)

    def begin(self, host: str | None, reason: str, *, start: bool, yes: bool) -> bool:
        """Check, prepare, announce and deliver the new node. Return whether it has already joined."""
        cluster, resuming = self._cluster, self.directory.exists()
        voter, change = self._membership()
        spec, old = (
            replacement.plan_addresses(cluster.root, self._name, self.directory, host),
            self._old_node(),
        )
        target = None if start else ssh_targets(cluster.root).get(self._name)
        if target and old and old.spec != spec:
            destination = replacement.moved_ssh_destination(
                target.destination, parse_address(spec.admin).host
            )
            target = target._replace(destination=destination)
        if start and self._old_node_uses(spec) and node_pid(self.directory) is None:
            hint = f"stop it first with `ticketing node stop --node {self._name}`, or move it with --host"
            raise CommandFailed(f"{self._name} is still running on these ports", hint=hint)
        if start and old:
            node_owner(old.file)  # Raises if the node could not run as its owner.
        if not resuming:
            self._check_new(target, yes=yes)
        if not resuming or self._name not in cluster.operations.replacements:
            relative = os.path.relpath(self.directory.resolve(), cluster.root.resolve())
            cluster.operations.replacements[self._name] = PendingReplacement(relative, voter.node_id)
        if not resuming:
            command = OperatorCommand(
                command_id=new_id(), who=operator(), why=reason or "ticketing node replace"
            )
            replacement.prepare(cluster.root, spec, self.directory, command)
        elif old:
            replacement.refresh_credentials(cluster, old, self.directory)
        cluster.commit()
        try:
            joined = not self._is_ours(change) and self._announce() and change is None
        except AdminError:
            if not resuming:
                self._discard()
            raise
        say(f"{'resuming' if resuming else 'prepared'} {self.directory}")
        if target:
            node = load_node(self.directory)
            plan = plan_host(cluster, node, target)
            if not joined:
                add_initial_state(plan, REPLACE)
            push(cluster, [plan])
        if not joined and node_pid(self.directory) is None:
            self._start(spec, target, here=start)
        return joined

    def wait(self, *, as_json: bool) -> None:
        """Print progress until the new process is the voter."""
        old_id = self._cluster.operations.replacements[self._name].old_node_id
        command = replacement.read_command(self.directory)
        runs_here = node_pid(self.directory) is not None
        if not runs_here:
            say("waiting until the new node runs and votes; after Ctrl-C, run this command again to resume")
        last_line, reannounced = "", 0
        while self.directory.exists():
            voter, change = self._membership()
            if change is None:
                # A new leader forgets the announcement, and a mere restart of the old node also changes the voter.
                # So a new voter counts only if it names our command, or if the leader takes no new announcement.
                ours = command is not None and voter.command_id == command.command_id
                if ours or (reannounced and voter.node_id not in (None, old_id)) or self._announce():
                    return
            elif (line := describe_change(change)) != last_line:
                last_line = line
                if as_json:
                    write_json(change)
                else:
                    say(line)
            reannounced = reannounced + 1 if change is None else 0
            if reannounced > ANNOUNCEMENTS_MAX:
                hint = "clean up with --undo, then start again"
                raise CommandFailed("the leader no longer expects this replacement", hint=hint)
            if runs_here and node_pid(self.directory) is None:
                hint = "fix the cause and run this again with --start, or cancel with --undo"
                raise CommandFailed(f"the new process exited:\n{last_lines(self.directory / LOG)}", hint=hint)
            time.sleep(POLL_S)

    def finish(self) -> str | None:
        """Record the new node in the cluster directory and on the other hosts. Return its node id."""
        cluster, old = self._cluster, self._old_node()
        if self._name not in cluster.operations.replacements:
            raise CommandFailed(
                "another command finished or cancelled this replacement", hint="run `ticketing status`"
            )
        new, node_id = load_node(self.directory), self._membership()[0].node_id
        if (result := reload_node(new, "node replaced")).outcome in ("elsewhere", "refused"):
            hint = f"copy the files of {self.directory}, except state/, to its host and run this again"
            raise CommandFailed(f"the new {self._name} has outdated credentials: {result.detail}", hint=hint)
        if old and old.spec != new.spec:
            self._push_to_others()  # Records the hosts' files as ours before the local ones change.
            cluster.commit(replacement.address_changes(cluster, old.spec, new))
            say("updated the address in all local files; give client.toml to applications when convenient")
        self._push_to_others()
        if self.directory.absolute().parent == cluster.root / REPLACEMENTS_FOLDER:
            _wait_for_exit(self._home)
            running = node_pid(self.directory) is not None
            if former := replacement.adopt(cluster.root, self._name, self.directory, running=running):
                say(f"{self._home} now holds the new node; the old directory is {former}")
        del cluster.operations.replacements[self._name]
        cluster.commit()
        return node_id

    def undo(self, reason: str) -> None:
        """Cancel the replacement and delete its directory. A process that was started for it exits by itself."""
        command = replacement.read_command(self.directory)
        body = {"command_id": command.command_id if command else "", "reason": reason}
        try:
            self._leader.post(self._route, body, method="DELETE")
        except AdminError as error:
            # An interrupted --undo has reached the leader but has not deleted the directory.
            if not re.search(r"undone already|already (been )?(undone|cancelled)", str(error)):
                raise
        if command and _wait_for_exit(self.directory):
            self._discard()

    def _check_new(self, target: ssh.Target | None, *, yes: bool) -> None:
        if target and ssh.inspect(target, (), STATE_FOLDER).state:
            hint = "if that node is intact, start it and it rejoins; otherwise move the directory away on the host"
            raise CommandFailed(f"{target} already holds a node's state", hint=hint)
        try:
            call(self._access, dict(self._access.nodes)[self._name], "GET", "/livez", timeout_s=1.0)
        except AdminError:
            return
        confirm(f"{self._name} is running. It will be removed when its replacement has caught up.", yes=yes)

    def _old_node(self) -> LoadedNode | None:
        """Return None if an interrupted `finish` has already moved the directory."""
        return load_node(self._home) if (self._home / NODE_FILE).is_file() else None

    def _old_node_uses(self, spec: NodeSpec) -> bool:
        """Return whether the old process runs on this machine with the new node's addresses."""
        old = self._old_node()
        return old is not None and old.spec == spec and node_pid(self._home) is not None

    def _membership(self) -> tuple[Member, dict[str, object] | None]:
        """Return the node's current voter, and the membership change in progress as the leader reports it."""
        body = self._leader.get("/v1/members")
        voters = (m for m in parse(Members, body).members if m.place == self._name and m.role == "voter")
        changes = (change for change in objects(body.get("changes")) if change.get("place") == self._name)
        return next(voters, Member()), next(changes, None)

    def _is_ours(self, change: dict[str, object] | None) -> bool:
        command = replacement.read_command(self.directory)
        return command is not None and parse(Change, change).command_id == command.command_id

    def _announce(self) -> bool:
        """Tell the leader to expect the new process. Return whether the command has already been used."""
        spec, command = load_node(self.directory).spec, replacement.read_command(self.directory)
        if command is None:
            return True
        body = {"client": spec.client, "peer": spec.peer, "admin": spec.admin, "reason": command.why}
        try:
            self._leader.post(self._route, body | {"id": command.command_id})
        except AdminError as error:
            # The API has one error code for all refusals.
            if error.code == "no_replace" and "command" in str(error) and "already" in str(error):
                return True
            raise
        return self._membership()[0].command_id == command.command_id

    def _start(self, spec: NodeSpec, target: ssh.Target | None, *, here: bool) -> None:
        host = parse_address(spec.client).host
        if here:
            say(f"started process {start_detached(self.directory)}; its log is {self.directory / LOG}")
        elif target:
            say(f"start it on {host}: systemctl enable --now ticketing@{self._name}")
        elif is_loopback(host):
            if self._old_node_uses(spec):
                say(f"stop the old node, which uses the same ports: ticketing node stop {self._name}")
            directory = shlex.quote(str(self.directory))
            say(f"start the new node in another terminal: ticketing node start --config {directory}")
        else:
            say(f"copy it to {host} and run there: ticketing node start --config {self.directory.name}")

    def _push_to_others(self) -> None:
        # Running nodes learn a new address from the leader and need the file only at their next start.
        for node in self._cluster.all_nodes():
            try:
                if node.name != self._name:
                    push(self._cluster, plan_push(self._cluster, [node]))
            except (CommandFailed, ConfigError) as error:
                warn(f"{error}; update {node.name} later with `ticketing config push`")

    def _discard(self) -> None:
        # Renamed first, so that an interruption cannot leave half a directory under the old name.
        shutil.rmtree(self.directory.rename(self.directory.with_name(f".{self.directory.name}.{new_id()}")))
        self._cluster.operations.replacements.pop(self._name, None)
        self._cluster.commit()


def _wait_for_exit(directory: Path) -> bool:
    deadline_s = time.monotonic() + EXIT_WAIT_S
    while node_pid(directory) is not None and time.monotonic() < deadline_s:
        time.sleep(POLL_S)
    return node_pid(directory) is None
