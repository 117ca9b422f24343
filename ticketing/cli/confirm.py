"""Ask for confirmation before an irreversible action."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

from ticketing.admin.client import AdminAccess, fetch_statuses, statuses_of
from ticketing.admin.health import cluster_name
from ticketing.cli.cells import text
from ticketing.cli.errors import CommandFailed, say, usage_error

if TYPE_CHECKING:
    from ticketing.config.directory.cluster import ClusterDirectory


def confirm(question: str, *, cluster: AdminAccess | ClusterDirectory, yes: bool) -> None:
    """Return if the user confirms, and fail the command otherwise. Without a terminal it fails instead of waiting."""
    if yes:
        return
    if name := _name(cluster):
        say(f"Cluster: {text(name)}")
    say(question)
    if sys.stdin is None or not sys.stdin.isatty():
        raise usage_error(
            "cannot ask for confirmation because standard input is not a terminal",
            hint="add --yes to confirm",
        )
    say("Type yes to continue:")
    if sys.stdin.readline().strip().lower() not in ("y", "yes"):
        raise CommandFailed("not confirmed; the action was cancelled")


def _name(cluster: AdminAccess | ClusterDirectory) -> str:
    """Take the name from what the command acts on: the running nodes, or their files."""
    if isinstance(cluster, AdminAccess):
        return cluster_name(statuses_of(fetch_statuses(cluster)))
    return cluster.name()
