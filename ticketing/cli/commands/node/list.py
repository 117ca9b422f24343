"""`ticketing node list`: the members, their addresses and replacements in progress."""

from __future__ import annotations

from typing import Any

from ticketing.admin.client import AdminAccess, Reply, fetch_statuses, require_any
from ticketing.admin.errors import AdminError
from ticketing.admin.health import cluster_health
from ticketing.admin.leader import LeaderClient
from ticketing.admin.models import Member, Members, NodeStatus, objects, parse
from ticketing.cli.arguments import wants_json
from ticketing.cli.cells import failures_left, seconds, text
from ticketing.cli.errors import ExitCode, say, warn
from ticketing.cli.options import AdminConfig, Config, Interval, Output, Watch, admin_access, example, new_app
from ticketing.cli.output import write_line, write_table
from ticketing.cli.procedures.progress import describe_change, describe_resize
from ticketing.cli.watch import interval, report
from ticketing.inputs.client_file import ConnectionFlags

app = new_app()


@app.command("list", epilog=example("ticketing node list --watch"))
def list_nodes(
    watch: Watch = False,
    every: Interval = "2",
    config: Config = None,
    admin_config: AdminConfig = None,
    output: Output = "text",
) -> int:
    """List the nodes and any replacement or resize in progress.

    Exits with 7 if no leader is serving.
    """
    as_json = wants_json(output)
    access = admin_access(ConnectionFlags(config=config, admin_config=admin_config))
    listing = report(lambda: _fetch(access), _show, as_json=as_json, watch=watch, interval_s=interval(every))
    return ExitCode.DONE if listing["served"] else ExitCode.UNREACHABLE


def _fetch(access: AdminAccess) -> dict[str, Any]:
    """Combine the leader's member list with each node's own status."""
    replies = require_any(fetch_statuses(access))
    health = cluster_health(replies)
    body = {}
    if health.served:
        try:
            body = LeaderClient(access).get("/v1/members", within_s=3.0)
        except AdminError as error:
            warn(f"cannot get the member list from the leader: {error}")
    members = parse(Members, body)
    return {
        "served": health.served,
        "domain": health.domain,
        "leader": health.leader,
        "redundancy": health.redundancy,
        "highest_node_id": members.highest_node_id,
        "nodes": [_node(reply, members) for reply in replies],
        "changes": objects(body.get("changes")),
        "resize": body.get("resize"),
        "diagnosis": health.diagnosis,
    }


def _node(reply: Reply, members: Members) -> dict[str, Any]:
    status = reply.status or NodeStatus()
    member = next(
        (row for row in members.members if row.place == reply.name and row.role != "learner"), Member()
    )
    return {
        "place": reply.name,
        "node_id": member.node_id or status.node_id,
        "role": status.role,
        "member": member.role,
        "reachable": reply.error is None,
        "error": reply.error and str(reply.error),
        "linked": member.linked,
        "heard_ms": member.heard_ms,
        "lag": member.lag,
        "client": member.client or status.addresses.client,
        "peer": member.peer or status.addresses.peer,
        "admin": reply.address,
        "version": status.version,
    }


def _show(listing: dict[str, Any]) -> None:
    if listing["served"]:
        write_line(f"domain {listing['domain']}  {failures_left(listing['redundancy'])}")
    write_table(
        ("NODE", "ID", "ROLE", "MEMBER", "LAST SEEN", "LAG", "CLIENT", "ADMIN", "VERSION"),
        [
            (
                node["place"],
                text(node["node_id"]),
                text(node["role"]) if node["reachable"] else "unreachable",
                text(node["member"]),
                "-" if node["heard_ms"] is None else f"{seconds(node['heard_ms'])} ago",
                *(text(node[key]) for key in ("lag", "client", "admin", "version")),
            )
            for node in listing["nodes"]
        ],
    )
    if listing["resize"]:
        write_line(describe_resize(listing["resize"]))
    for change in listing["changes"]:
        write_line(describe_change(change))
    for node in listing["nodes"]:
        if not node["reachable"]:
            warn(f"{node['place']} does not answer ({node['error']})")
    if not listing["served"]:
        say(str(listing["diagnosis"]))
