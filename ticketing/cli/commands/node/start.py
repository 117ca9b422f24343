"""`ticketing node start`."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from ticketing.cli.errors import say, warn
from ticketing.cli.options import (
    Node,
    example,
    new_app,
)

app = new_app()


@app.command(epilog=example("ticketing node start --node 2"))
def start(
    node: Node = None,
    config: Annotated[
        Path | None, typer.Option("--config", metavar="FILE", help="A node.toml, or a folder with nodes.")
    ] = None,
    rejoin: Annotated[
        bool,
        typer.Option(
            "--rejoin/--no-rejoin",
            help="Where an earlier process ended: take its place under a new NodeId, or stop and say so.",
        ),
    ] = True,
    ready_fd: Annotated[
        int | None,
        typer.Option(
            metavar="FD", help="A descriptor that gets one JSON line when the node listens.", hidden=True
        ),
    ] = None,
) -> int:
    """Run a node in the foreground: the one of this folder, or the lowest here that is not running."""
    from ticketing.config.directory.find import choose_node
    from ticketing.config.directory.ownership import strangers_warning
    from ticketing.config.load import load_node

    chosen = choose_node(Path.cwd(), config, node)
    if chosen.note:
        say(chosen.note)
    loaded = load_node(chosen.file, rejoin=None if rejoin else False)
    for problem in loaded.warnings:
        if problem.key != "tls":  # the node itself says so of each listener, in its log
            warn(str(problem))
    if strange := strangers_warning(loaded.settings.state_dir):
        warn(strange)

    from ticketing.server.run import run_node

    return run_node(
        loaded.settings,
        ready_fd=ready_fd,
        load=lambda: load_node(chosen.file).settings,
    )
