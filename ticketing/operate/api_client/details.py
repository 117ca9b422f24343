"""The findings behind single rows of `doctor` and `clock`, and cells of `top`. `status` and restarts ignore them."""

import math
import time
from collections.abc import Iterator, Sequence

from ticketing.operate.api_client.client import Reply, platform_of, statuses_of
from ticketing.operate.api_client.down_nodes import absent_nodes
from ticketing.operate.api_client.errors import AGENT_HINT, RENEW_HINT
from ticketing.operate.api_client.finding import Finding, failed, passed, warned
from ticketing.operate.api_client.versions import version_details
from ticketing.protocol.reports.diagnosis import check_links
from ticketing.protocol.reports.expiry import DAY_MS, Period, expiring_in_ms
from ticketing.protocol.reports.models import SESSIONS_DEFAULT, NodeStatus

LAG_WARNING = 1_000
BUSY_WARNING = 0.7
"""Above this load the event loop starts to send heartbeats late."""

_RAISE_LIMIT = (
    "raise the open-file limit (LimitNOFILE, ulimit -n) to 65536; in a container, raise the container's too"
)
_COMPILE = (
    "install a C compiler, and install ticketing again with TICKETING_COMPILE=1; for a container, build the image"
    " without COMPILE=0 (see docs/operations/compile.md)"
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
    yield from version_details(statuses)


def certificate_days(status: NodeStatus) -> float | None:
    """Return the days until a node's certificate expires, or None without TLS."""
    expires_ms = status.process.certificate_ends_ms
    return None if expires_ms is None else (expires_ms - (status.wall_ms or time.time() * 1_000)) / DAY_MS


def time_left(ms: float) -> str:
    """Format the time until a certificate expires, in the largest unit of which at least two are left."""
    for unit, unit_ms in (("days", DAY_MS), ("hours", 3_600_000), ("minutes", 60_000)):
        if abs(ms) >= 2 * unit_ms:
            return f"{math.floor(ms / unit_ms)} {unit}"
    return f"{math.floor(ms / 1_000)} s"


def expiry(
    subject: str, chain: Sequence[Period], now_ms: float | None = None, *, external: bool = False
) -> Finding:
    """Judge a verified chain by its validity periods. `now_ms` defaults to this machine's clock."""
    now_ms = now_ms or time.time() * 1_000
    left_ms = expiring_in_ms(chain, now_ms)
    if left_ms is None:
        first_ms = min(ends_ms for _, ends_ms in chain)
        return passed("certificates", subject, f"verified, expires in {time_left(first_ms - now_ms)}")
    verdict = warned if left_ms >= 0 else failed
    return verdict(
        "certificates", subject, f"expires in {time_left(left_ms)}", AGENT_HINT if external else RENEW_HINT
    )


def node_expiry(name: str, status: NodeStatus) -> Finding | None:
    """Judge the expiry of the certificate that a node has loaded. Return None if it has no valid one."""
    process = status.process
    if not process.certificate_periods_ms or process.certificate_fault:
        return None
    return expiry(
        name, process.certificate_periods_ms, status.wall_ms, external=bool(process.external_certificate)
    )


def _process(name: str, status: NodeStatus, absent: set[str]) -> Iterator[Finding]:
    process = status.process
    if (certificate := node_expiry(name, status)) and not certificate.needs_attention:
        yield certificate  # Any other result is among the cluster's findings.
    limit = process.client_connections_max
    # Beside a node that is down, advice on a limit that is far away would read like the remedy.
    if limit is not None and (not absent or (process.client_connections or 0) >= limit // 2):
        hint = _RAISE_LIMIT if limit < SESSIONS_DEFAULT else ""
        yield (warned if hint else passed)(
            "limits", name, f"descriptors for {limit} client connections", hint
        )
    if process.compiled is False:
        problem = "runs in pure Python, which needs more CPU time for a lock"
        yield passed("build", name, problem, _COMPILE, predicate=True)
    if refused := status.counters.get("legacy_refused"):
        hint = "upgrade those clients; see docs/reference/clients.md"
        yield warned("versions", name, f"has refused {refused} legacy client sessions", hint, predicate=True)
    if (busy := process.loop_busy or 0) > BUSY_WARNING:
        yield warned("load", name, f"the event loop uses {busy:.0%} of a core")


def _missing_links(name: str, status: NodeStatus, absent: set[str]) -> list[str]:
    # A node that has moved is missing at its old address but linked at its new one.
    linked = [member.place for member in status.raft.members if member.linked]
    # During a resize, a node also dials some that are not in its list.
    configured = set() if name in absent else status.configured_names - absent
    return [peer for peer in status.links.missing if peer in configured and peer not in linked]
