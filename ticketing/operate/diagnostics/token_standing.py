"""The check of `ticketing doctor` that says whether the cluster directory or the cluster has the newer tokens."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace

from ticketing.admin.client import Reply, platform_of, statuses_of
from ticketing.admin.finding import Finding, warned
from ticketing.advice import cmd
from ticketing.config.credentials.standing import GET_CURRENT_COPY, IF_CHANGED_ELSEWHERE, Side, compare
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.load import LoadedNode
from ticketing.inputs.problems import ConfigError
from ticketing.operate.diagnostics.checks import removed_secrets
from ticketing.reports.remedies import UpdateFiles


def token_standing(
    folder: Path | None, nodes: Sequence[LoadedNode], replies: Sequence[Reply]
) -> Iterator[Finding]:
    """Compare the `nodes` in `folder` with the running ones."""
    leftovers = list(removed_secrets(nodes, replies))
    if folder is None or len(nodes) <= 1:
        yield from leftovers  # A standalone node has no revision, and one host's files have no history.
        return
    statuses = statuses_of(replies)
    standing = compare(nodes, _history(folder), statuses)
    unauthorized = any(reply.error and reply.error.code == "unauthorized" for reply in replies)
    if standing.behind:
        yield warned("tokens", "cluster", standing.summary, GET_CURRENT_COPY)
    elif standing.side is Side.AHEAD:
        yield from leftovers
        push = UpdateFiles(platform_of(replies), "run " + cmd.CONFIG_PUSH)
        yield warned("tokens", "cluster", standing.summary, leftovers[0].remedy if leftovers else push)
    elif standing.side is Side.SAME:
        yield from leftovers
    elif unauthorized and not statuses:
        yield warned("tokens", "cluster", standing.summary, IF_CHANGED_ELSEWHERE)
    else:
        for finding in leftovers:
            yield replace(finding, remedy=f"{IF_CHANGED_ELSEWHERE}; otherwise " + finding.remedy)


def _history(folder: Path) -> list[int]:
    try:
        return ClusterDirectory(folder).token_changes.revisions
    except ConfigError:
        return []  # `unfinished_operations` reports the damaged file.
