"""`ticketing clock`: the differences between the nodes' clocks."""

from __future__ import annotations

from typing import Annotated

import msgspec
import typer

from ticketing.admin.client import fetch_statuses, require_any
from ticketing.admin.health import ClockReport, clock_report
from ticketing.cli.cells import cell, measurement, text
from ticketing.cli.errors import ExitCode
from ticketing.cli.options import (
    AdminContext,
    Interval,
    Watch,
    example,
    new_app,
)
from ticketing.cli.result import Lines, Result, table, warning
from ticketing.cli.watch import interval, repeat

app = new_app()


@app.command(epilog=example("ticketing clock --watch"))
def clock(
    check: Annotated[
        bool, typer.Option("--check", help="Exit with 9 unless every clock is within the limit.")
    ] = False,
    watch: Watch = False,
    every: Interval = "2",
    *,
    context: AdminContext,
) -> Result:
    """Compare the nodes' clocks.

    Shows each node's measurement of its peers, and its time source. Locks are granted only while a majority of the
    clocks is within the limit of the leader's. Exits with 7 if no leader is serving.
    """
    access, interval_s = context.access, interval(every)

    def fetch() -> Result:
        clocks = clock_report(require_any(fetch_statuses(access)))
        code = ExitCode.UNHEALTHY if check and clocks.faults else ExitCode.DONE
        return Result(
            msgspec.to_builtins(clocks),
            _show(clocks),
            ExitCode.UNREACHABLE if clocks.leader is None else code,
        )

    return repeat(context, fetch, interval_s) if watch else fetch()


def _show(clocks: ClockReport) -> Lines:
    state = {"open": "OK (gate open)", "closed": "APART (gate closed)"}.get(clocks.gate or "", "unknown")
    limit = cell(clocks.delta_ms and clocks.delta_ms / 2, "{:g} ms")
    yield (f"clocks {state}  limit {limit}  leader {cell(clocks.leader)}")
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
        yield from table(
            ("NODE", "PEER", "DIFFERENCE", "MEASURED", "ROUND TRIP", "DRIFT", "VERDICT", "STEPS"), rows
        )
    for node in clocks.nodes:
        if node.reachable:
            yield (f"{node.place} time source: {text(node.source or 'not checked')}")
        if node.steps:
            last = measurement(node.last_step_ms, None)
            yield (f"{node.place} wall-clock steps: {node.steps}, the last by {last}")
    for fault in clocks.faults:
        yield warning(fault)
