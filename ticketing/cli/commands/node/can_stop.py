"""`ticketing node can-stop`."""

from __future__ import annotations

from ticketing.cli.arguments import wants_json
from ticketing.cli.options import (
    AdminConfig,
    Config,
    Node,
    Output,
    admin_access,
    example,
    new_app,
)
from ticketing.inputs.client_file import ConnectionFlags

app = new_app()


@app.command("can-stop", epilog=example("ticketing node can-stop --node 2 && ssh host-2 reboot"))
def can_stop(
    node: Node = None,
    config: Config = None,
    admin_config: AdminConfig = None,
    output: Output = "text",
) -> int:
    """Whether a node (or each) might stop now. Changes nothing. Exit code 9: one of them may not."""
    from ticketing.cli.commands.node import stop as node_stop

    return node_stop.can_stop(
        admin_access(ConnectionFlags(config=config, admin_config=admin_config)),
        node,
        as_json=wants_json(output),
    )
