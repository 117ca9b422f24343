"""The checks and the distribution step that all credential changes share.

Invariant: a rotation starts its next step only after every node has loaded the previous one. Adjacent steps are
compatible, so an interruption at any point leaves peers, applications and operators able to connect.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

from ticketing.admin.errors import AdminError
from ticketing.cli.credentials.old_clients import OldClients, find_old_clients
from ticketing.cli.credentials.reload import node_status, reload_node
from ticketing.cli.errors import CommandFailed, ExitCode, say, usage_error, warn
from ticketing.cli.output import write_json, write_line
from ticketing.cli.remote.push import plan_push, push
from ticketing.config.credentials.revisions import record_revision
from ticketing.config.directory.cluster import ClusterDirectory, rotation_command
from ticketing.config.load import LoadedNode
from ticketing.config.replacement import unfinished_changes
from ticketing.inputs.problems import ConfigError, Problem

VERIFY_S = 15.0
"""A node whose certificate has expired cannot be asked to reload, but it notices new files within 10 s."""
POLL_S = 0.5


class Progress(NamedTuple):
    """How far a rotation has come."""

    fingerprint: str | None = None
    waiting_for: Path | None = None
    """The file that applications must receive before the rotation continues. None when it is complete."""


def require_no_replacement(cluster: ClusterDirectory) -> None:
    """Refuse to change credentials while a prepared directory, which may have been copied, holds the old ones."""
    for subject, command in unfinished_changes(cluster).items():
        raise CommandFailed(
            f"the {subject} is unfinished, and a new node would keep the old credentials",
            ExitCode.UNHEALTHY,
            hint=f"finish it with `{command}`, or cancel it by adding --undo",
        )


def size_problems(nodes: Sequence[LoadedNode]) -> list[Problem]:
    """Report each file that lists other nodes than its running node has as voters."""
    problems = []
    for node in nodes:
        try:
            voters = {member.place for member in node_status(node).raft.voters}
        except AdminError:
            continue
        if voters and len(voters) != (listed := len(node.settings.node.places)):
            message = f"lists {listed} nodes, but the running cluster has {len(voters)} voters"
            problems.append(Problem(node.file, "cluster.nodes", f"{message}; see docs/operations/resize.md"))
    return problems


def require_running(nodes: Sequence[LoadedNode]) -> None:
    """Check that every node responds. A TLS error passes, because new certificates may be the cure."""
    for node in nodes:
        try:
            node_status(node)
        except AdminError as error:
            if error.code != "tls":
                hint = "a rotation needs every node; start or replace this one first"
                raise CommandFailed(
                    f"{node.name} does not respond: {error}", ExitCode.UNHEALTHY, hint=hint
                ) from None


def record_token_change(cluster: ClusterDirectory) -> None:
    """Raise the token revision if the tokens have changed. A failure must not delay a revocation."""
    try:
        record_revision(cluster)
    except ConfigError as error:
        warn(f"cannot record the token revision, so a stopped node will not notice this change: {error}")


def distribute(cluster: ClusterDirectory, step: str) -> None:
    """Push the local files, and return when every node has loaded them."""
    say(step)
    nodes = cluster.nodes()
    push(cluster, plan_push(cluster, nodes))
    deadline_s = time.monotonic() + VERIFY_S
    while failed := [result for node in nodes if (result := reload_node(node, step)).outcome != "reloaded"]:
        if time.monotonic() >= deadline_s or any(result.outcome == "elsewhere" for result in failed):
            raise CommandFailed(
                "; ".join(f"{result.place} has not loaded the files: {result.detail}" for result in failed),
                ExitCode.UNHEALTHY,
                hint="start stopped nodes; for remote ones, set `ssh` and `directory` in admin.toml or copy"
                " the files yourself; then run this command again to resume",
            )
        time.sleep(POLL_S)
    say(f"  verified on {', '.join(node.name for node in nodes)}")


def run_rotation(
    cluster: ClusterDirectory,
    kind: str,
    advance: Callable[[bool], Progress],
    command: str,
    *,
    finish: bool,
    yes: bool,
    as_json: bool,
    lists_clients: bool = False,
) -> int:
    """Start or resume a rotation and print the result.

    Args:
        cluster: The cluster directory. It is not locked while the operator is being asked.
        kind: The rotation's key in `Operations.rotations`.
        advance: Runs as many steps as it can. Its argument says whether applications have the new file.
        command: The command line that resumes the rotation.
        finish: The operator confirms that applications have the new file. This never starts a rotation.
        yes: Do not pause.
        as_json: Print JSON.
        lists_clients: The credential is a client token, so nodes can tell who still uses the old one.

    """
    progress, old_clients, may_ask = None, OldClients(), True
    while True:
        # The list may lead to a question, so it is made without the lock.
        if lists_clients and (paused := cluster.whole().operations.rotations.get(kind)) and paused.announced:
            old_clients = find_old_clients(cluster.nodes(), paused.old)
            old_clients.report(paused.old)
            if finish and old_clients.clients and not yes and _is_terminal():
                finish = _confirmed(
                    "Type yes to remove the old token anyway, or press Enter to finish later:"
                )
                may_ask = False
        with cluster.lock():
            rotation = cluster.operations.rotations.get(kind)
            if finish and rotation is None:
                progress = None
                break
            _require_whole_cluster(cluster)
            if rotation is None:
                require_running(cluster.nodes())
            # A confirmation does not carry over to a rotation that another command started during the pause.
            same = progress is None or (rotation is not None and rotation.new == progress.fingerprint)
            progress = advance(finish and same)
        if progress.waiting_for is None or not (finish := yes or (may_ask and _ask(progress.waiting_for))):
            break
    fingerprint, file = progress or Progress()
    if as_json:
        state = "idle" if progress is None else "waiting" if file else "done"
        fields = {"kind": kind, "state": state, "fingerprint": fingerprint, "file": file and str(file)}
        write_json(fields | (old_clients.fields() if lists_clients else {}))
    elif file:
        write_line(f"Paused. Give {file} to everything that uses it, then run: {command} --finish")
    else:
        write_line("Rotation complete." if progress else f"No {kind} rotation is in progress.")
    if others := [f"`{rotation_command(other)}`" for other in cluster.operations.rotations if other != kind]:
        say(f"Other rotations are unfinished. Resume them with {', '.join(others)}")
    return ExitCode.DONE


def _require_whole_cluster(cluster: ClusterDirectory) -> None:
    nodes = cluster.nodes()
    if missing := {spec.name for node in nodes for spec in node.settings.node.places} - {
        n.name for n in nodes
    }:
        message = f"a rotation changes all nodes, but {cluster.path} lacks {', '.join(sorted(missing))}"
        raise usage_error(message, hint="pass the cluster directory with --dir")
    if problems := size_problems(nodes):
        raise ConfigError(problems)


def _ask(file: Path) -> bool:
    question = f"Give {file} to everything that uses it. Then type yes, or press Enter to finish later:"
    return _is_terminal() and _confirmed(question)


def _is_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def _confirmed(question: str) -> bool:
    say(question)
    return sys.stdin.readline().strip().lower() in ("y", "yes")
