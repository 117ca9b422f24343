"""Bring a one-step token change to the running nodes.

Unlike a rotation, this continues past a node that fails, because a dead host must not delay a revocation.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ticketing.admin.errors import AdminError
from ticketing.admin.leader import new_id
from ticketing.admin.models import Disconnected, parse
from ticketing.cli.credentials.reload import ReloadResult, call_node, reload_node, report_reloads
from ticketing.cli.credentials.rollout import record_token_change, size_problems
from ticketing.cli.errors import CommandFailed, ExitCode, say, warn
from ticketing.cli.output import write_json, write_line
from ticketing.cli.remote.push import plan_push, push, ssh_targets
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.directory.journal import digest
from ticketing.config.load import LoadedNode
from ticketing.inputs.layout import NODE_FILE
from ticketing.inputs.problems import ConfigError
from ticketing.inputs.values import parse_token
from ticketing.server.fingerprints import fingerprint


class Delivery(NamedTuple):
    """How the nodes took a change."""

    reloads: Sequence[ReloadResult]
    failures: Sequence[str] = ()
    """The pushes and disconnections that failed."""
    closed: int | None = None
    """The number of closed connections, if that was requested."""

    def report(self, fields: dict[str, object], lines: Sequence[str], *, as_json: bool) -> int:
        """Print a command's result as `fields` or `lines`, add the nodes' outcomes, and return the exit code."""
        if self.closed is not None:
            fields, lines = fields | {"closed": self.closed}, (*lines, f"Connections closed: {self.closed}")
        if as_json:
            write_json(fields | {"nodes": [result._asdict() for result in self.reloads]})
        else:
            for line in lines:
                write_line(line)
        code = report_reloads(self.reloads)
        for failure in self.failures:
            warn(failure)
        if self.failures:
            retry = "config push" if self.closed is None else "token remove --disconnect"
            say(f"hint: the local files are up to date; fix the above, then run `ticketing {retry}`")
        return ExitCode.UNHEALTHY if self.failures else code


def deliver(
    cluster: ClusterDirectory,
    reason: str,
    *,
    disconnect: Sequence[str] | None = None,
    name: str | None = None,
) -> Delivery:
    """Push the files to the nodes that have SSH targets, and reload all nodes.

    `disconnect` lists the removed secrets whose connections to close. An empty list means all removed secrets.
    With `name`, the connections on that token's earlier secrets close too.
    """
    record_token_change(cluster)
    reloads, failures, closed = [], [], 0
    for node in cluster.nodes():
        try:
            _push(cluster, node)
        except (CommandFailed, ConfigError) as error:
            failures.append(f"{node.name} did not get the files: {error}")
        reloads.append(result := reload_node(node, reason))
        if disconnect is not None and result.outcome != "reloaded":
            failures.append(f"{node.name} may still accept the token and serve its sessions")
        if disconnect is not None and result.outcome != "unreachable":
            try:
                closed += _disconnect(node, disconnect, name, reason)
            except AdminError as error:
                why = "its version cannot do that, so restart it" if error.code == "not_found" else error
                failures.append(f"{node.name} did not close the sessions: {why}")
    return Delivery(reloads, failures, None if disconnect is None else closed)


def _push(cluster: ClusterDirectory, node: LoadedNode) -> None:
    if node.name not in ssh_targets(cluster.root):
        return
    if problems := size_problems([node]):
        raise ConfigError(problems)
    (plan,) = plan_push(cluster, [node])
    # Installing a node is left to `config push`, which checks every host before it sends a bootstrap permit.
    if plan.remote.digests[NODE_FILE] != digest(None):
        files = {name: content for name, content in plan.files.items() if name in plan.remote.digests}
        push(cluster, [plan._replace(files=files)])


def _disconnect(node: LoadedNode, secrets: Sequence[str], name: str | None, reason: str) -> int:
    fingerprints = [fingerprint(parse_token(secret)) for secret in secrets]
    body = {"id": new_id(), "reason": reason, "fingerprints": fingerprints}
    try:
        response = call_node(node, "POST", "/v1/disconnect", body | ({"names": [name]} if name else {}))
    except AdminError as error:
        if not name or error.code != "bad_request":
            raise
        response = call_node(node, "POST", "/v1/disconnect", body)
        warn(
            f"{node.name} runs an older version, which keeps the sessions on earlier secrets of {name};"
            " if you ever rotated it, run `ticketing token remove --disconnect`"
        )
    result = parse(Disconnected, response)
    return result.sessions + result.admin_connections
