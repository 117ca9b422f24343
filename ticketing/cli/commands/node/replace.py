"""The `ticketing node replace` command.

It prepares a node directory, announces the replacement to the leader, and waits until the new process is a voter.
Every step can be interrupted and repeated. `--undo` cancels the replacement until the leader swaps the voters.
"""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from ticketing.admin.client import (
    AdminAccess,
    Reply,
    diagnose_replies,
    fetch_statuses,
    require_any,
    statuses_of,
)
from ticketing.admin.errors import AdminError
from ticketing.admin.health import cluster_health
from ticketing.admin.leader import LeaderClient
from ticketing.admin.models import Change, Member, Members, NodeStatus, objects, parse
from ticketing.cli.arguments import wants_json
from ticketing.cli.commands import membership
from ticketing.cli.commands.changes import describe_change
from ticketing.cli.commands.node.recovery import NO_MAJORITY, Recovery
from ticketing.cli.commands.node.successor import Successor
from ticketing.cli.completers import complete_node
from ticketing.cli.confirm import confirm
from ticketing.cli.credentials.reload import reload_node
from ticketing.cli.errors import CommandFailed, ExitCode, say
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
from ticketing.config import replacement
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.load import load_node
from ticketing.config.node_list import local_list, with_node
from ticketing.inputs.client_file import ConnectionFlags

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
    form: Annotated[
        bool, typer.Option("--form", help="If the majority is lost, replace the node and form a new domain.")
    ] = False,
    reason: Reason = "",
    yes: Yes = False,
    config: Config = None,
    admin_config: AdminConfig = None,
    output: Output = "text",
) -> int:
    """Replace a node or move it to another host.

    Prepares a node directory, pushes it if admin.toml has an SSH target, and shows the new node's progress.
    Run it again to resume. A node whose directory is intact needs no replacement: start it.
    The cluster refuses the old installation from then on.
    """
    as_json = wants_json(output)
    access, root = admin_access_and_directory(ConnectionFlags(config=config, admin_config=admin_config))
    cluster, name = ClusterDirectory(root), find_node(access, node)[0]
    with cluster.lock():
        successor, joined = Successor(cluster, name, folder, host, here=start), False
        job: Replacement | Recovery = Replacement(access, successor)
        if undo:
            Replacement(access, successor).undo(reason)
        else:
            replies = require_any(fetch_statuses(access))
            resumes_recovery = successor.pending is not None and successor.pending.form
            if resumes_recovery or (form and not successor.recorded and _no_majority(replies)):
                job = Recovery(access, successor)
            joined = job.begin(replies, reason, yes=yes)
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
        result = {"state": "announced", "folder": str(successor.directory)}
        text = f"{name} is ready to start; afterwards, run this command again without --no-wait"
    if as_json:
        write_json({"place": name, **result})
    else:
        write_line(text)
    return ExitCode.DONE


def _no_majority(replies: Sequence[Reply]) -> bool:
    return diagnose_replies(replies).state in NO_MAJORITY


def _newest(statuses: Sequence[NodeStatus]) -> NodeStatus:
    return max(statuses, key=lambda status: (status.seniority, status.serving), default=NodeStatus())


class Replacement:
    """A replacement through the leader. All methods except `wait` need the lock of the cluster directory."""

    def __init__(self, access: AdminAccess, successor: Successor) -> None:
        self._successor, self._cluster, self._name = successor, successor.cluster, successor.name
        self._access, self._leader = access, LeaderClient(access)
        self._route = f"/v1/members/{self._name}/replace"

    def begin(self, replies: Sequence[Reply], reason: str, *, yes: bool) -> bool:
        """Check, prepare, announce and deliver the new node. Return whether it has already joined."""
        successor, resuming, statuses = (
            self._successor,
            self._successor.directory.exists(),
            statuses_of(replies),
        )
        if successor.recorded:
            return True
        self._require_no_resize()
        nodes = membership.cluster_list(self._cluster, statuses)
        membership.require_current(self._cluster, nodes)
        joined = resuming and membership.has_joined(successor.directory, nodes)
        if not joined and _no_majority(replies):
            diagnosis = diagnose_replies(replies)
            hint = f"{diagnosis.advice} If the host of {self._name} is gone for good, add --form to this command."
            raise CommandFailed(f"no leader serves: {diagnosis.summary}", ExitCode.UNREACHABLE, hint=hint)
        voter, change = (Member(), None) if joined else self._membership()
        runs = any(status.place == self._name for status in statuses)
        question = f"{self._name} is running. It will be removed when its replacement has caught up."
        generation = successor.next_generation(nodes, statuses)
        domain_id = (_newest(statuses).domain or "").partition(".")[2]
        successor.prepare(
            nodes,
            generation,
            reason,
            voter.node_id,
            lambda: confirm(question, yes=yes or not runs),
            domain_id,
        )
        try:
            joined = joined or (not self._is_ours(change) and self._announce() and change is None)
        except AdminError:
            if not resuming:
                successor.forget()
            raise
        say(f"{'resuming' if resuming else 'prepared'} {successor.directory}")
        successor.deliver(start=not joined)
        return joined

    def wait(self, *, as_json: bool) -> None:
        """Print progress until the new process is the voter."""
        directory, old_id = (
            self._successor.directory,
            self._cluster.operations.replacements[self._name].old_node_id,
        )
        command = replacement.read_command(directory)
        progress, reannounced = membership.Progress([directory], as_json=as_json), 0
        if not progress.local:
            say("waiting until the new node runs and votes; after Ctrl-C, run this command again to resume")
        while directory.exists():
            voter, change = self._membership()
            if change is None:
                # A new leader forgets the announcement, and a mere restart of the old node also changes the voter.
                # So a new voter counts only if it names our command, or if the leader takes no new announcement.
                ours = command is not None and voter.command_id == command.command_id
                if ours or (reannounced and voter.node_id not in (None, old_id)) or self._announce():
                    return
            else:
                progress.show({describe_change(change): change})
            reannounced = reannounced + 1 if change is None else 0
            if reannounced > membership.ANNOUNCEMENTS_MAX:
                hint = "clean up with --undo, then start again"
                raise CommandFailed("the leader no longer expects this replacement", hint=hint)
            progress.require_running()
            time.sleep(membership.POLL_S)

    def finish(self) -> str | None:
        """Record the new node in the cluster directory and on the other hosts. Return its node id."""
        successor = self._successor
        if successor.pending is None:
            raise CommandFailed(
                "another command finished or cancelled this replacement", hint="run `ticketing status`"
            )
        new = load_node(successor.directory)
        access = self._access._replace(
            nodes=tuple((dict(self._access.nodes) | {new.name: new.spec.admin}).items())
        )
        replies = fetch_statuses(access)
        statuses = statuses_of(replies)
        if not successor.recorded:
            if (result := reload_node(new, "node replaced")).outcome in ("elsewhere", "refused"):
                hint = (
                    f"copy the files of {successor.directory}, except state/, to its host and run this again"
                )
                raise CommandFailed(
                    f"the new {self._name} has outdated credentials: {result.detail}", hint=hint
                )
            nodes = membership.cluster_list(self._cluster, statuses)
            if not new.spec.generation:
                nodes = with_node(local_list(self._cluster), new.spec)
            elif new.spec not in nodes.nodes:
                hint = "run this command again; if the old node is still the voter, add --undo"
                raise CommandFailed(f"no node lists the new {self._name} yet", hint=hint)
            successor.record(nodes)
            say(
                "updated all local files; if the node has moved, give client.toml to applications when convenient"
            )
        successor.adopt()
        successor.forget()
        for finding in cluster_health(replies).findings:
            if finding.code == "retired_host":
                say(f"note: {finding.message}")
        return _newest(statuses).raft.member(self._name).node_id

    def undo(self, reason: str) -> None:
        """Cancel the replacement and delete its directory. A process that was started for it exits by itself."""
        directory, operations = self._successor.directory, self._cluster.operations
        self._require_no_resize()
        if self._successor.recorded:
            raise CommandFailed(
                f"the new {self._name} is already in the node list", hint="run this command without --undo"
            )
        command = replacement.read_command(directory)
        body = {"command_id": command.command_id if command else "", "reason": reason}
        try:
            self._leader.post(self._route, body, method="DELETE")
        except AdminError as error:
            # An interrupted --undo has reached the leader but has not deleted the directory.
            if not re.search(r"undone already|already (been )?(undone|cancelled)", str(error)):
                raise
        if command and membership.wait_for_exit(directory):
            operations.generation = max(operations.generation, load_node(directory).spec.generation)
            self._cluster.commit()
            self._successor.forget()

    def _require_no_resize(self) -> None:
        if self._cluster.operations.resize is not None:
            hint = "finish it with `ticketing resize`, or cancel it by adding --undo"
            raise CommandFailed("the resize is unfinished", ExitCode.UNHEALTHY, hint=hint)

    def _membership(self) -> tuple[Member, dict[str, object] | None]:
        """Return the node's current voter, and the membership change in progress as the leader reports it."""
        body = self._leader.get("/v1/members")
        voters = (m for m in parse(Members, body).members if m.place == self._name and m.role == "voter")
        changes = (change for change in objects(body.get("changes")) if change.get("place") == self._name)
        return next(voters, Member()), next(changes, None)

    def _is_ours(self, change: dict[str, object] | None) -> bool:
        command = replacement.read_command(self._successor.directory)
        return command is not None and parse(Change, change).command_id == command.command_id

    def _announce(self) -> bool:
        """Tell the leader to expect the new process. Return whether the command has already been used."""
        spec, command = (
            load_node(self._successor.directory).spec,
            replacement.read_command(self._successor.directory),
        )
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
