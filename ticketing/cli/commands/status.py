"""`ticketing status`: the health of the cluster and of each node."""

from __future__ import annotations

from typing import Annotated

import typer

from ticketing.admin.client import fetch_statuses, require_any
from ticketing.admin.health import ClusterHealth, cluster_health
from ticketing.admin.models import LockStats, parse
from ticketing.cli.arguments import wants_json
from ticketing.cli.cells import cell, failures_left, measurement, text
from ticketing.cli.errors import ExitCode, say, warn
from ticketing.cli.options import (
    AdminConfig,
    AllowFutureDomain,
    Config,
    Output,
    admin_access,
    example,
    new_app,
)
from ticketing.cli.output import write_line, write_table
from ticketing.cli.watch import report
from ticketing.inputs.client_file import ConnectionFlags

app = new_app()


@app.command(epilog=example("ticketing status --check -o json"))
def status(
    check: Annotated[bool, typer.Option("--check", help="Exit with 9 if there is any warning.")] = False,
    allow_future_domain: AllowFutureDomain = False,
    config: Config = None,
    admin_config: AdminConfig = None,
    output: Output = "text",
) -> int:
    """Show the health of the cluster and its nodes.

    If the cluster grants no locks, this prints the cause and the next step. Exits with 7 if no leader is serving.
    """
    as_json = wants_json(output)
    access = admin_access(ConnectionFlags(config=config, admin_config=admin_config))
    health = report(
        lambda: cluster_health(require_any(fetch_statuses(access)), allow_future_domain=allow_future_domain),
        _show,
        as_json=as_json,
    )
    if not health.served:
        return ExitCode.UNREACHABLE
    return ExitCode.UNHEALTHY if check and (health.faults or health.warnings) else ExitCode.DONE


def _show(health: ClusterHealth) -> None:
    diagnosis = health.diagnosis
    if diagnosis.advice:
        write_line(diagnosis.summary)
    if health.served:
        locks = parse(LockStats, health.locks)
        write_line(
            f"domain {health.domain}  leader {health.leader}  term {health.term}  {failures_left(health.redundancy)}"
        )
        write_line(
            f"locks {cell(locks.held)} held, {cell(locks.waiting)} waiting  next fencing token {cell(locks.next_token)}"
        )
    write_table(
        ("NODE", "ROLE", "ID", "TERM", "COMMIT", "LAG", "CLOCK", "SESSIONS", "VERSION"),
        [
            (
                node.place,
                text(node.role) if node.reachable else "unreachable",
                *map(text, (node.node_id, node.term, node.commit_index, node.lag)),
                measurement(node.clock_difference_ms, node.clock_error_ms),
                cell(node.sessions) + (f" ({node.legacy_sessions} legacy)" if node.legacy_sessions else ""),
                text(node.version),
            )
            for node in health.nodes
        ],
    )
    for finding in health.findings:
        if finding.level == "notice":
            say(f"note: {finding.message}")
        elif finding.message != diagnosis.summary:
            warn(finding.message)
    if diagnosis.advice:
        write_line(f"next: {diagnosis.advice}")
