"""The `ticketing config add-id` command."""

from typing import Annotated

import typer

from ticketing.cli.directory_options import DirectoryContext
from ticketing.cli.options import example, new_app
from ticketing.operate.confirm import name_cluster
from ticketing.operate.console.cells import short_path
from ticketing.operate.console.page.blocks import done
from ticketing.operate.console.result import Result
from ticketing.operate.credentials.client_id import set_client_id

app = new_app()


@app.command("add-id", epilog=example("ticketing config add-id"))
def add_id(
    undo: Annotated[bool, typer.Option("--undo", help="Remove the ID from these files again.")] = False,
    *,
    context: DirectoryContext,
) -> Result:
    """Add the cluster's ID to the client files.

    Writes cluster_id into client.toml and into the files of the named tokens. A program with such a file uses no node
    of another cluster. Older libraries and commands reject the key, so upgrade them first (see UPGRADING.md). The
    nodes' files do not change, and the nodes need not run.
    """
    name_cluster(cluster := context.cluster.whole())
    cluster_id, files = set_client_id(cluster, present=not undo)
    if undo:
        summary = "The client files have no cluster ID."
    else:
        summary = f"The client files have the cluster ID {cluster_id}."
    lines = [f"Wrote {short_path(str(file))}" for file in files]
    if files:
        lines.append("Give these files to their users." + " They need version 3.0 or later." * (not undo))
    fields = {"cluster_id": cluster_id or None, "files": list(map(str, files))}
    return Result(fields, [summary, *lines], page=done(summary, *lines))
