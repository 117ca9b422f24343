"""`ticketing clock`: the differences between the nodes' clocks."""

from __future__ import annotations

from typing import Annotated

import typer

from ticketing.admin.client import fetch_statuses, require_any
from ticketing.admin.health import ClockReport, clock_report
from ticketing.cli.arguments import wants_json
from ticketing.cli.cells import cell, measurement, text
from ticketing.cli.errors import ExitCode, warn
from ticketing.cli.options import AdminConfig, Config, Interval, Output, Watch, admin_access, example, new_app
from ticketing.cli.output import write_line, write_table
from ticketing.cli.watch import interval, report
from ticketing.inputs.client_file import ConnectionFlags

app = new_app()


@app.command(epilog=example("ticketing clock --watch"))
def clock(
    check: Annotated[
        bool, typer.Option("--check", help="Exit with 9 unless every clock is within the limit.")
    ] = False,
    watch: Watch = False,
    every: Interval = "2",
    config: Config = None,
    admin_config: AdminConfig = None,
    output: Output = "text",
) -> int:
    """Compare the nodes' clocks.

    Shows each node's measurement of its peers, and its time source. Locks are granted only while a majority of the
    clocks is within the limit of the leader's. Exits with 7 if no leader is serving.
    """
    as_json = wants_json(output)
    access = admin_access(ConnectionFlags(config=config, admin_config=admin_config))
    clocks = report(
        lambda: clock_report(require_any(fetch_statuses(access))),
        _show,
        as_json=as_json,
        watch=watch,
        interval_s=interval(every),
    )
    if clocks.leader is None:
        return ExitCode.UNREACHABLE
    return ExitCode.UNHEALTHY if check and clocks.faults else ExitCode.DONE


def _show(clocks: ClockReport) -> None:
    state = {"open": "OK (gate open)", "closed": "APART (gate closed)"}.get(clocks.gate or "", "unknown")
    limit = cell(clocks.delta_ms and clocks.delta_ms / 2, "{:g} ms")
    write_line(f"clocks {state}  limit {limit}  leader {cell(clocks.leader)}")
    rows = []
    for node in clocks.nodes:
        if not node.reachable:
            rows.append([node.place, *["-"] * 5, "unreachable", "-"])
        rows += [
            [
                node.place,
                text(peer.place),
                measurement(peer.difference_ms, peer.error_ms),
                cell(peer.age_s, "{:.1f} s ago"),
                cell(peer.round_trip_ms, "{:.2f} ms"),
                measurement(peer.rate_ppm, peer.rate_error_ppm, "ppm"),
                text(peer.verdict),
                cell(peer.steps),
            ]
            for peer in node.peers
        ]
    if rows:
        write_table(
            ("NODE", "PEER", "DIFFERENCE", "MEASURED", "ROUND TRIP", "DRIFT", "VERDICT", "STEPS"), rows
        )
    for node in clocks.nodes:
        if node.reachable:
            write_line(f"{node.place} time source: {text(node.source or 'not checked')}")
        if node.steps:
            last = measurement(node.last_step_ms, None)
            write_line(f"{node.place} wall-clock steps: {node.steps}, the last by {last}")
    for fault in clocks.faults:
        warn(fault)
