"""`ticketing node restart`."""

from __future__ import annotations

import time
from pathlib import Path
from typing import Annotated, Any

import typer

from ticketing.admin.client import AdminAccess, fetch_statuses
from ticketing.admin.health import ClusterHealth, cluster_health
from ticketing.admin.leader import LeaderClient
from ticketing.admin.models import CanStop, parse
from ticketing.cli.arguments import seconds, wants_json
from ticketing.cli.commands.node.stop import stop_node
from ticketing.cli.commands.node.transfer_leader import require_leader, transfer
from ticketing.cli.errors import CommandFailed, ExitCode, say, usage_error
from ticketing.cli.local.processes import running_directory, start_detached
from ticketing.cli.options import (
    AdminConfig,
    Config,
    Node,
    Output,
    Reason,
    admin_access_and_directory,
    example,
    find_node,
    new_app,
)
from ticketing.cli.output import write_json, write_line
from ticketing.cli.polling import attempts
from ticketing.inputs.client_file import ConnectionFlags
from ticketing.raft.quorum import majority

CAN_STOP_S = 60.0
"""Long enough for a replacement or an election to finish."""

app = new_app()


@app.command(epilog=example("ticketing node restart --rolling"))
def restart(
    node: Node = None,
    rolling: Annotated[bool, typer.Option("--rolling", help="Restart every node, the leader last.")] = False,
    supervised: Annotated[
        bool, typer.Option("--supervised", help="Leave starting to a supervisor such as systemd.")
    ] = False,
    wait: Annotated[str, typer.Option(metavar="DURATION", help="Time for each node to rejoin.")] = "300",
    reason: Reason = "",
    config: Config = None,
    admin_config: AdminConfig = None,
    output: Output = "text",
) -> None:
    """Restart nodes one at a time, keeping all locks.

    A node that runs from this cluster directory is started again in the background, and logs to node.log in its
    directory. Any other node exits with 13, and the command waits for its supervisor or for you to start it.

    Exits with 9 if the cluster is unhealthy, and with 7 if a node does not rejoin in time.
    """
    as_json, wait_s = wants_json(output), seconds(wait, "--wait", 1, 86_400)
    access, cluster = admin_access_and_directory(ConnectionFlags(config=config, admin_config=admin_config))
    if rolling == (node is not None):
        raise usage_error("give either a node or --rolling", hint="for example: ticketing node restart 2")
    names = list(dict(access.nodes if node is None else [find_node(access, node)]))
    leader = _require_healthy(access).leader
    names.sort(key=lambda name: name == leader)
    folders = {name: None if supervised else running_directory(cluster, name) for name in names}
    done = [_restart(access, name, folder, wait_s, reason) for name, folder in folders.items()]
    if as_json:
        write_json({"restarted": done})
    else:
        write_line(f"restarted {', '.join(row['place'] for row in done)}")


def _require_healthy(access: AdminAccess) -> ClusterHealth:
    health = require_leader(access)
    if len(access.nodes) == 1:
        hint = "to restart it anyway, run `ticketing node stop --all` and `ticketing node start`"
        raise CommandFailed("a standalone node loses its locks when it restarts", hint=hint)
    # A restart is one way to make a node load new credentials.
    if faults := [
        found.message for found in health.findings if not found.warning and found.code != "credentials_differ"
    ]:
        message = f"cannot restart nodes while the cluster is unhealthy: {'; '.join(faults)}"
        raise CommandFailed(message, ExitCode.UNHEALTHY, hint="run `ticketing doctor`")
    return health


def _restart(
    access: AdminAccess, name: str, folder: Path | None, wait_s: float, reason: str
) -> dict[str, Any]:
    started_s = time.monotonic()
    health = cluster_health(fetch_statuses(access))
    old = next(node for node in health.nodes if node.place == name)
    if health.leader == name:
        say(f"Transferred leadership from {name} to {transfer(access, name, None, reason)}.")
    _wait_until_stoppable(access, name)
    stop_node(access, name, old.admin, reason=reason, supervised=folder is None)
    if folder is None:
        say(f"Stopped {name}. Waiting for it to be started on its host.")
    else:
        start_detached(folder)
        say(f"Restarted {name}. Waiting for it to rejoin.")
    return _wait_until_rejoined(access, name, old.node_id, wait_s, started_s)


def _wait_until_stoppable(access: AdminAccess, name: str) -> None:
    reason = None
    for _ in attempts(CAN_STOP_S, 0.3):
        answer = parse(CanStop, LeaderClient(access).get("/v1/can-stop", {"place": name}))
        if answer.can_stop:
            return
        if answer.reason != reason:
            reason = answer.reason
            say(f"Waiting until {name} can stop: {reason}")
    raise CommandFailed(f"cannot stop {name}: {reason}", hint="run the command again later")


def _wait_until_rejoined(
    access: AdminAccess, name: str, old_id: str | None, wait_s: float, started_s: float
) -> dict[str, Any]:
    """Wait until the node's new process votes and the cluster tolerates as many failures as before."""
    tolerated = len(access.nodes) - majority(len(access.nodes))
    for _ in attempts(wait_s, 0.3):
        health = cluster_health(fetch_statuses(access, timeout_s=1.0))
        node = next(node for node in health.nodes if node.place == name)
        if node.node_id != old_id and node.role in ("follower", "leader") and health.redundancy == tolerated:
            took_s = round(time.monotonic() - started_s, 1)
            say(f"{name} rejoined with node id {node.node_id} after {took_s} s.")
            return {"place": name, "node_id": node.node_id, "seconds": took_s}
    raise CommandFailed(
        f"{name} did not rejoin within {wait_s:g} s",
        ExitCode.UNREACHABLE,
        hint="check its log, start it with `ticketing node start` if it is down, and run this command again",
    )
