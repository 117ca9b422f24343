"""`ticketing node can-stop`."""

from __future__ import annotations

import msgspec

from ticketing.admin.leader import LeaderClient
from ticketing.admin.models import CanStop, parse
from ticketing.cli.arguments import wants_json
from ticketing.cli.cells import cell
from ticketing.cli.errors import ExitCode
from ticketing.cli.options import AdminConfig, Config, Node, Output, admin_access, example, find_node, new_app
from ticketing.cli.output import write_json, write_table
from ticketing.inputs.client_file import ConnectionFlags

app = new_app()


@app.command(epilog=example("ticketing node can-stop 2 && ssh host-2 reboot"))
def can_stop(
    node: Node = None, config: Config = None, admin_config: AdminConfig = None, output: Output = "text"
) -> int:
    """Check whether a node can stop safely.

    Without a node, check each node separately. Changes nothing, and exits with 9 if a node cannot stop now, or
    if a full or failed disk would keep it from rejoining.
    """
    as_json = wants_json(output)
    access = admin_access(ConnectionFlags(config=config, admin_config=admin_config))
    nodes, leader = access.nodes if node is None else [find_node(access, node)], LeaderClient(access)
    found = {name: parse(CanStop, leader.get("/v1/can-stop", {"place": name})) for name, _ in nodes}
    if as_json:
        write_json({"nodes": [{"place": name, **msgspec.to_builtins(row)} for name, row in found.items()]})
    else:
        rows = [
            (name, "yes" if row.can_stop else "no", cell(row.redundancy_after), row.reason or "")
            for name, row in found.items()
        ]
        write_table(("NODE", "CAN STOP", "FAILURES TOLERATED AFTER", "REASON"), rows)
    return ExitCode.DONE if all(row.can_stop for row in found.values()) else ExitCode.UNHEALTHY
