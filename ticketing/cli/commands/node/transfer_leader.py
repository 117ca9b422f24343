"""`ticketing node transfer-leader`."""

from __future__ import annotations

from typing import Annotated

import typer

from ticketing.cli.arguments import wants_json
from ticketing.cli.options import (
    AdminConfig,
    Config,
    Output,
    Reason,
    admin_access,
    example,
    new_app,
)
from ticketing.inputs.client_file import ConnectionFlags

app = new_app()


@app.command("transfer-leader", epilog=example("ticketing node transfer-leader --to 3"))
def transfer_leader(
    to: Annotated[
        str | None, typer.Option("--to", metavar="N", help="The place to lead; none: whoever is fit.")
    ] = None,
    reason: Reason = "",
    config: Config = None,
    admin_config: AdminConfig = None,
    output: Output = "text",
) -> int:
    """Give the lead to another node and wait until it serves there."""
    from ticketing.cli.commands.node import stop as node_stop

    return node_stop.transfer_leader(
        admin_access(ConnectionFlags(config=config, admin_config=admin_config)),
        to,
        reason=reason,
        as_json=wants_json(output),
    )
