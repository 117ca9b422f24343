"""Find out before a stop whether a node could start again and rejoin.

Invariant: only evidence is an obstacle. A file that only the next process may get is a warning. So is a node that is
too old to check itself, or that has rejected its files and gives no result.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from ticketing import __version__
from ticketing.admin import old_nodes
from ticketing.admin.client import TIMEOUT_S, AdminAccess, call, fetch_statuses
from ticketing.admin.errors import AdminError
from ticketing.admin.leader import LeaderClient
from ticketing.console.errors import warn
from ticketing.operate.local.start_check import check_start
from ticketing.reports.models import NodeStatus, StartCheck, parse

CHECK_S = 20.0
"""Longer than a node lets its check run."""
_NO_LINK = (
    "it could not rejoin, because its peer secret matches no other node's; give it the cluster's secret"
)


class Outlook(NamedTuple):
    """Why nodes could not come back, and why they might not, by name."""

    obstacles: dict[str, str]
    warnings: dict[str, str]


def start_obstacles(access: AdminAccess, files: Mapping[str, Path | None]) -> dict[str, str]:
    """Check the named nodes, and return why each one that fails could not come back. Print any warnings.

    A node with a file is one that this installation will start. Any other checks itself on its host.
    """
    statuses = _statuses(access)
    checks, too_old = _ask(access, statuses, [name for name, file in files.items() if file is None])
    checks |= {name: parse(StartCheck, check_start(file)) for name, file in files.items() if file}
    if _without_link(statuses, checks) & files.keys():
        # The files may agree already, and the nodes would notice that within seconds.
        for _, address in access.nodes:
            with contextlib.suppress(AdminError):
                call(access, address, "POST", "/v1/reload", {"reason": "check before a restart"})
        statuses = _statuses(access)
    outlook = _outlook(files, statuses, checks, too_old)
    for warning in outlook.warnings.values():
        warn(warning)
    return outlook.obstacles


def known_obstacles(access: AdminAccess, leader: LeaderClient, names: Sequence[str]) -> Outlook:
    """Like `start_obstacles`, but fit for polling: only a node that has rejected its files checks itself."""
    if not names:
        return Outlook({}, {})
    try:
        raft = parse(NodeStatus, leader.get("/v1/status")).raft
    except AdminError:
        return Outlook({}, {})
    # A host that the leader does not hear is probably down, and a request to it would wait for its timeout.
    heard = tuple((name, address) for name, address in access.nodes if not raft.member(name).out_of_contact)
    statuses = {name: NodeStatus() for name, _ in access.nodes}
    statuses |= _statuses(access._replace(nodes=heard), timeout_s=1.0)  # A firewall may hide a follower.
    suspects = [name for name, status in statuses.items() if name in names and _rejection(status)]
    return _outlook(names, statuses, *_ask(access, statuses, suspects))


def _rejection(status: NodeStatus) -> str | None:
    return status.process.reload_fault or status.process.reload_pending


def _statuses(access: AdminAccess, timeout_s: float = TIMEOUT_S) -> dict[str, NodeStatus]:
    return {reply.name: reply.status or NodeStatus() for reply in fetch_statuses(access, timeout_s=timeout_s)}


def _outlook(
    names: Iterable[str],
    statuses: Mapping[str, NodeStatus],
    checks: Mapping[str, StartCheck],
    too_old: set[str],
) -> Outlook:
    obstacles = {name: _NO_LINK for name in names if name in _without_link(statuses, checks)}
    warnings = {}
    for name, own in checks.items():
        if own.problem:
            obstacles[name] = f"it could not start again: {own.problem}"
        if own.warning:
            warnings[name] = (
                f"{name} will not start again unless its supervisor provides this file: {own.warning}"
            )
        elif not own.version:
            unchecked = f"{name} {'is too old to' if name in too_old else 'could not'} check its files"
            if fault := _rejection(statuses[name]):
                warnings[name] = (
                    f"{unchecked}, and may not start again until you fix its failed reload: {fault}"
                )
            elif name in too_old:
                warnings[name] = f"{unchecked}, so a mistake in them will show only when it starts"
    return Outlook(obstacles, warnings)


def _ask(
    access: AdminAccess, statuses: Mapping[str, NodeStatus], names: Sequence[str]
) -> tuple[dict[str, StartCheck], set[str]]:
    """Return each node's check of itself, and the nodes that are too old to have one."""
    too_old = set()

    def ask(name: str) -> StartCheck:
        try:
            body = call(access, dict(access.nodes)[name], "POST", "/v1/start-check", {}, timeout_s=CHECK_S)
        except AdminError as error:
            if old_nodes.lacks_route(error):
                too_old.add(name)
        else:
            check = parse(StartCheck, body)
            # If this command has another version than the node and its installation, the next process may come from
            # another image or directory. That one may know a setting that this one rejects.
            if check.version == __version__ or check.version != statuses[name].version:
                return check
        return StartCheck()

    with ThreadPoolExecutor() as pool:
        return dict(zip(names, pool.map(ask, names), strict=True)), too_old


def _without_link(statuses: Mapping[str, NodeStatus], checks: Mapping[str, StartCheck]) -> set[str]:
    """Return the nodes that could link to no other. Each end presents its first secret, and accepts all of its own."""
    secrets = {
        name: checks.get(name, StartCheck()).peer_secrets
        or (() if status.process.reload_fault else status.process.loaded.get("peer_secrets", ()))
        for name, status in statuses.items()
    }
    if len(secrets) < 2 or not all(secrets.values()):
        return set()
    return {
        name
        for name, own in secrets.items()
        if not any(
            own[0] in theirs and theirs[0] in own for other, theirs in secrets.items() if other != name
        )
    }
