"""The findings behind single rows of `doctor` and `clock`, and cells of `top`. `status` and restarts ignore them."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence

from ticketing.admin.client import Reply, platform_of, statuses_of
from ticketing.admin.down_nodes import absent_nodes
from ticketing.admin.finding import Finding, failed, passed, warned
from ticketing.advice import cmd
from ticketing.reports.diagnosis import check_links
from ticketing.reports.models import SESSIONS_DEFAULT, NodeStatus

DAY_MS = 86_400_000
CERTIFICATE_WARNING_DAYS = 30
LAG_WARNING = 1_000
BUSY_WARNING = 0.7
"""Above this load the event loop starts to send heartbeats late."""

_RENEW = "run " + cmd.CERT_ROTATE + ", with `--ca` if " + cmd.CERT_SHOW + " says that the CA expires"
_RAISE_LIMIT = (
    "raise the open-file limit (LimitNOFILE, ulimit -n) to 65536; in a container, raise the container's too"
)


def detail_findings(leader: NodeStatus, replies: Sequence[Reply]) -> Iterator[Finding]:
    """Yield findings whose subject is a node's name, or `nodes` for all of them."""
    absent, statuses = absent_nodes(replies), statuses_of(replies)
    for reply in replies:
        if (lag := leader.raft.member(reply.name).known_lag or 0) > LAG_WARNING:
            yield warned("lag", reply.name, f"{lag} entries behind the leader")
        if reply.status is not None:
            yield from _process(reply.name, reply.status, absent)
            if missing := _missing_links(reply.name, reply.status, absent):
                ends = [each for each in statuses if each.place in (reply.name, *missing)]
                hint = check_links(ends, platform_of(replies)) + ", and look for refused links in their logs"
                yield failed(
                    "ports", reply.name, f"has no link to {', '.join(missing)}", hint, predicate=True
                )
    for peer in leader.clock.peers:
        if not peer.wrong and (problem := peer.problem("the leader's")):
            yield failed("clocks", peer.place, problem, "check the link to that host, and its time service")
    versions = sorted({str(status.version) for status in statuses})
    if len(versions) > 1:
        yield warned("versions", "nodes", f"differ: {', '.join(versions)}", "finish the upgrade")
    elif versions:
        yield passed("versions", "nodes", f"all run {versions[0]}")


def certificate_days(status: NodeStatus) -> float | None:
    """Return the days until a node's certificate expires, or None without TLS."""
    expires_ms = status.process.certificate_ends_ms
    return None if expires_ms is None else (expires_ms - (status.wall_ms or time.time() * 1_000)) / DAY_MS


def expiry(subject: str, days: float) -> Finding:
    """Judge a certificate that has this many days left."""
    text = f"expires in {math.floor(days)} days"
    if days >= CERTIFICATE_WARNING_DAYS:
        return passed("certificates", subject, f"verified, {text}")
    return (warned if days >= 0 else failed)("certificates", subject, text, _RENEW)


def _process(name: str, status: NodeStatus, absent: set[str]) -> Iterator[Finding]:
    process = status.process
    days = certificate_days(status)
    if days is not None and days >= CERTIFICATE_WARNING_DAYS and not process.certificate_fault:
        yield expiry(name, days)  # Any other result is among the cluster's findings.
    limit = process.client_connections_max
    # Beside a node that is down, advice on a limit that is far away would read like the remedy.
    if limit is not None and (not absent or (process.client_connections or 0) >= limit // 2):
        hint = _RAISE_LIMIT if limit < SESSIONS_DEFAULT else ""
        yield (warned if hint else passed)(
            "limits", name, f"descriptors for {limit} client connections", hint
        )
    if refused := status.counters.get("legacy_refused"):
        hint = "upgrade those clients; see UPGRADING.md#client-compatibility"
        yield warned("versions", name, f"has refused {refused} legacy client sessions", hint, predicate=True)
    if (busy := process.loop_busy or 0) > BUSY_WARNING:
        yield warned("load", name, f"the event loop uses {busy:.0%} of a core")


def _missing_links(name: str, status: NodeStatus, absent: set[str]) -> list[str]:
    # A node that has moved is missing at its old address but linked at its new one.
    linked = [member.place for member in status.raft.members if member.linked]
    # During a resize, a node also dials some that are not in its list.
    configured = set() if name in absent else status.configured_names - absent
    return [peer for peer in status.links.missing if peer in configured and peer not in linked]
