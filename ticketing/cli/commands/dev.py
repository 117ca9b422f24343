"""`ticketing dev`."""

from __future__ import annotations

import time
from collections.abc import Collection
from typing import Annotated, Any

import typer

from ticketing.cli.arguments import wants_json, whole_number
from ticketing.cli.commands.top import require_terminal, run_dashboard
from ticketing.cli.errors import ExitCode, say, usage_error
from ticketing.cli.local.cluster import DevCluster
from ticketing.cli.options import Output, example, new_app
from ticketing.cli.output import write_json, write_line
from ticketing.cli.process_control import caught_signals
from ticketing.config.topology import size_error
from ticketing.inputs.addresses import PORT_MAX
from ticketing.inputs.client_file import read_client_file

app = new_app()


@app.command(epilog=example("ticketing dev --no-auth --client-port 5225"))
def dev(
    nodes: Annotated[str, typer.Option("--nodes", metavar="N", help="The number of nodes: 1, 3 or 5.")] = "3",
    client_port: Annotated[
        str, typer.Option(metavar="PORT", help="The first of consecutive client ports. 0 picks free ports.")
    ] = "0",
    top: Annotated[bool, typer.Option("--top", help="Show the dashboard, with sample load.")] = False,
    no_auth: Annotated[
        bool, typer.Option("--no-auth", help="Accept local clients without a client token.")
    ] = False,
    output: Output = "text",
) -> int:
    """Run a temporary cluster for development.

    The nodes are real processes on loopback. Ctrl-C stops them and deletes their files. With JSON output, the command
    prints one line when the cluster is serving.
    """
    as_json = wants_json(output)
    if top:
        if as_json:
            raise usage_error("--top cannot be combined with JSON output")
        require_terminal()
    count = whole_number(nodes, "--nodes", 0, 1000)
    if problem := size_error(count):
        raise usage_error(f"--nodes: {problem}")
    first = whole_number(client_port, "--client-port", 0, PORT_MAX - count)
    with (
        caught_signals() as stop,
        DevCluster(
            count, ports=[first + n for n in range(count)] if first else (), auth=not no_auth
        ) as cluster,
    ):
        say(f"Starting {count} node{'s' if count > 1 else ''} in {cluster.folder}.")
        view = cluster.wait_for(lambda: bool(stop) or cluster.view(), "a leader")
        if isinstance(view, dict):
            if top:
                return _dashboard(cluster)
            if as_json:
                write_json(view)
            else:
                _print_instructions(view)
            _watch(cluster, stop)
        say("Stopping the cluster.")
    return ExitCode.DONE


def _dashboard(cluster: DevCluster) -> int:
    """Run the dashboard with admin actions enabled until the user quits it."""
    from ticketing.cli.local.dev_load import Load

    with Load(read_client_file(cluster.config)):
        return run_dashboard(cluster.access(), admin=True)


def _watch(cluster: DevCluster, stop: Collection[int]) -> None:
    """Wait for a stop signal. If a node exits, report it and keep the others running."""
    running = list(cluster.nodes)
    while not stop:
        time.sleep(0.1)
        for node in [node for node in running if not node.running()]:
            running.remove(node)
            say(f"{node.name} exited with code {node.process.returncode}.")


def _print_instructions(view: dict[str, Any]) -> None:
    write_line("The cluster is serving:")
    for node in view["nodes"]:
        write_line(f"  {node['place']}  clients at {node['client']}  pid {node['pid']}")
    write_line("Use it from another terminal:")
    write_line(f"  export TICKETING_CONFIG={view['config']}")
    write_line("  ticketing acquire stock/42 --wait 5 --lease 30")
    write_line("Press Ctrl-C to stop the cluster and delete its files.")
