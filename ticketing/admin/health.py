"""Cluster and clock health, derived from the statuses of all nodes. Nothing here prints or picks an exit code."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import Any, Literal

import msgspec

from ticketing.admin.client import Answer, Reply, diagnose_replies, statuses_of
from ticketing.admin.diagnosis import ClusterState, Diagnosis, serving_leader
from ticketing.admin.models import ClockStatus, NodeStatus

CERTIFICATE_WARNING_DAYS = 30
DAY_MS = 86_400_000

_SHARED_CREDENTIALS = {
    "client_tokens": "client tokens",
    "peer_secrets": "peer secrets",
    "admin_tokens": "admin tokens",
    "authorities": "CA certificates",
}


class Finding(msgspec.Struct, frozen=True):
    """Something that an operator should know. Faults and warnings fail `status --check`, and notices do not."""

    code: str
    message: str
    level: Literal["fault", "warning", "notice"] = "fault"

    @property
    def warning(self) -> bool:
        """Whether the cluster works normally for now."""
        return self.level != "fault"


class NodeHealth(msgspec.Struct, frozen=True):
    """One node in `status -o json`. Lag and clock difference are the leader's measurements."""

    place: str
    admin: str
    reachable: bool
    error: str | None
    role: str | None
    state: str | None
    waiting_for: tuple[str, ...]
    node_id: str | None
    domain: str | None
    term: str | None
    commit_index: str | None
    lag: int | None
    clock_difference_ms: float | None
    clock_error_ms: float | None
    stopping: bool
    sessions: int | None
    legacy_sessions: int | None
    version: str | None


class ClusterHealth(msgspec.Struct, frozen=True):
    """The output of `status -o json`. Cluster-wide values come from the serving leader."""

    served: bool
    domain: str | None
    leader: str | None
    term: str | None
    commit_index: str | None
    redundancy: int | None
    serves_in_s: float
    locks: dict[str, Any] | None
    clock: dict[str, Any] | None
    nodes: list[NodeHealth]
    faults: list[str]
    warnings: list[str]
    findings: list[Finding]
    diagnosis: Diagnosis


class NodeClock(ClockStatus, frozen=True):
    """One node in `clock -o json`."""

    place: str = ""
    reachable: bool = False
    error: str | None = None
    wall_ms: float | None = None


class ClockReport(msgspec.Struct, frozen=True):
    """The output of `clock -o json`. The leader's measurements decide whether locks are granted."""

    leader: str | None
    gate: str | None
    delta_ms: float | None
    nodes: list[NodeClock]
    faults: list[str]


def cluster_health(replies: Sequence[Reply]) -> ClusterHealth:
    """Summarize the result of `fetch_statuses`, keeping the nodes in configured order."""
    statuses = statuses_of(replies)
    leader = serving_leader(statuses) or NodeStatus()
    diagnosis = diagnose_replies(replies)
    findings = [
        *(finding for reply in replies if (finding := _role_finding(reply, leader))),
        *_service_findings(leader, diagnosis, len(replies)),
        *_size_findings(leader, statuses, len(replies)),
        *_credential_findings(statuses),
        *(finding for status in statuses for finding in _process_findings(status)),
    ]
    # Passed through unparsed, so that the output keeps the keys of newer nodes.
    locks = next(
        (reply.body.get("locks") for reply in replies if reply.body and reply.status is leader), None
    )
    return ClusterHealth(
        served=leader.serving,
        domain=leader.domain,
        leader=leader.place or None,
        term=leader.raft.term,
        commit_index=leader.raft.commit_index,
        redundancy=leader.raft.redundancy,
        serves_in_s=max((status.serves_in_s for status in statuses), default=0),
        locks=locks if isinstance(locks, dict) else None,
        clock={"gate": leader.clock.gate, "delta_ms": leader.clock.delta_ms} if leader.serving else None,
        nodes=[_node_health(reply, leader) for reply in replies],
        faults=[finding.message for finding in findings if finding.level == "fault"],
        warnings=[finding.message for finding in findings if finding.level == "warning"],
        findings=findings,
        diagnosis=diagnosis,
    )


def clock_report(replies: Sequence[Reply]) -> ClockReport:
    """Collect every node's clock measurements from the result of `fetch_statuses`."""
    leader = serving_leader(statuses_of(replies)) or NodeStatus()
    nodes = [
        NodeClock(place=reply.name, error=str(reply.error))
        if (status := reply.status) is None
        else NodeClock(
            place=reply.name, reachable=True, wall_ms=status.wall_ms, **msgspec.structs.asdict(status.clock)
        )
        for reply in replies
    ]
    faults = clock_faults(leader) + [_unreachable(reply) for reply in replies if reply.status is None]
    if leader.serving and leader.clock.gate != "open":
        faults.insert(
            0, f"the clock gate is {leader.clock.gate}: no lock is granted until a majority of clocks agree"
        )
    delta_ms = next((node.delta_ms for node in nodes if node.delta_ms), None)
    return ClockReport(leader.place or None, leader.clock.gate, delta_ms, nodes, faults)


def clock_faults(leader: NodeStatus, *, proven_only: bool = False) -> list[str]:
    """Describe each clock that the leader cannot show to be within the limit, or only those that are provably wrong."""
    problems = {
        "outside": "is too far from the leader's",
        "unclear": "may be too far from the leader's",
        "rate": "runs at a different rate from the leader's",
    }
    return [
        f"the clock of {peer.place} {problems.get(peer.verdict, 'has no recent measurement')}"
        + ("" if peer.difference_ms is None else f" ({peer.difference_ms:+.1f} ms)")
        for peer in leader.clock.peers
        if peer.verdict and peer.verdict != "inside"
        if peer.verdict in ("outside", "rate") or not proven_only
    ]


def certificate_days(status: NodeStatus) -> float | None:
    """Return the days until a node's certificate expires, or None without TLS."""
    expires_ms = status.process.certificate_ends_ms
    return None if expires_ms is None else (expires_ms - (status.wall_ms or time.time() * 1_000)) / DAY_MS


def _node_health(reply: Reply, leader: NodeStatus) -> NodeHealth:
    status = reply.status or NodeStatus()
    clock = leader.clock.peer(status.place)
    return NodeHealth(
        place=reply.name,
        admin=reply.address,
        reachable=reply.status is not None,
        error=None if reply.error is None else str(reply.error),
        role=status.role,
        state=status.membership.state or None,
        waiting_for=status.membership.waiting_for,
        node_id=status.node_id,
        domain=status.domain,
        term=status.raft.term,
        commit_index=status.raft.commit_index,
        lag=leader.raft.member(status.place).lag,
        clock_difference_ms=clock.difference_ms,
        clock_error_ms=clock.error_ms,
        stopping=status.stopping,
        sessions=status.sessions.open,
        legacy_sessions=status.sessions.legacy,
        version=status.version,
    )


def _unreachable(reply: Reply) -> str:
    return f"{reply.name} does not answer ({reply.error})"


def _role_finding(reply: Reply, leader: NodeStatus) -> Finding | None:
    name, status = reply.name, reply.status
    if status is None:
        return Finding("unreachable", _unreachable(reply))
    if status.stopping:
        return Finding("stopping", f"{name} is stopping")
    if status.role == "candidate":
        return Finding("candidate", f"{name} has no leader and is requesting votes")
    if status.role == "learner":
        return Finding("not_voter", f"{name} is catching up and does not vote yet")
    if status.role == "waiting":
        return Finding("not_voter", f"{name} is running but has not joined the cluster")
    if leader.serving and status.domain != leader.domain:
        return Finding("other_domain", f"{name} is in another domain, {status.domain}; restart it")
    return None


def _service_findings(leader: NodeStatus, diagnosis: Diagnosis, size: int) -> Iterator[Finding]:
    if diagnosis.state is not ClusterState.SERVING:
        yield Finding("not_serving", diagnosis.summary)
    elif not leader.serving:
        yield Finding("not_serving", f"{diagnosis.cause}, but its admin API does not respond")
    if leader.raft.redundancy == 0 and size > 1:
        yield Finding("no_redundancy", "one more node failure loses the majority and all locks")


def _size_findings(leader: NodeStatus, statuses: Sequence[NodeStatus], listed: int) -> Iterator[Finding]:
    voters = len(leader.raft.voters)
    sizes = {"admin.toml": listed} | {
        status.place: len(status.configured)
        for status in statuses
        if status.membership.nodes or status.links.formats
    }
    wrong = ", ".join(f"{source} lists {size}" for source, size in sizes.items() if size != voters)
    if voters and wrong:
        yield Finding(
            "size_mismatch",
            f"the number of voters is {voters}, but {wrong}; editing the node list does not resize a running cluster"
            " (see docs/operations/resize.md)",
        )


def _credential_findings(statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    for kind, label in _SHARED_CREDENTIALS.items():
        groups: dict[frozenset[str], list[str]] = {}
        for status in statuses:
            if kind in status.process.loaded:
                groups.setdefault(frozenset(status.process.loaded[kind]), []).append(status.place)
        if len(groups) > 1:
            details = "; ".join(
                f"{', '.join(names)}: {' '.join(sorted(loaded)) or 'none'}"
                for loaded, names in groups.items()
            )
            yield Finding(
                "credentials_differ",
                f"the nodes use different {label} ({details}); finish the rotation or run `ticketing config push`",
            )


def _process_findings(status: NodeStatus) -> Iterator[Finding]:
    name, process, days = status.place, status.process, certificate_days(status)
    if process.certificate_fault:
        # Open links survive an invalid certificate but new ones fail, so this node must not be restarted.
        yield Finding(
            "certificate_invalid", f"{name} has an invalid certificate: {process.certificate_fault}"
        )
    elif days is not None and days < CERTIFICATE_WARNING_DAYS:
        message = f"the certificate of {name} expires in {int(days)} days; run `ticketing cert rotate`"
        yield Finding("certificate_expiring", message, "warning")
    if process.reload_fault:
        yield Finding(
            "reload_failed", f"{name} could not reload its files: {process.reload_fault}", "warning"
        )
    if status.sessions.legacy:
        # Only a notice: supported clients use the legacy frame too, and the node cannot tell them from unsafe ones.
        message = (
            f"sessions on {name} that use the legacy acquire frame: {status.sessions.legacy};"
            " check that their client is safe (see docs/reference/clients.md)"
        )
        yield Finding("legacy_sessions", message, "notice")


# Deprecated below this line.

SOON_DAYS = 30


def cluster_status(answers: Sequence[Answer]) -> dict[str, Any]:
    """The cluster as `status -o json` tells it, in configured order.

    Nodes of different domains are possible (an older one whose end nobody noticed): the leader that serves in the
    domain with the highest first token, and there in the highest term, counts.
    """
    heard = [answer.facts for answer in answers if answer.facts is not None]
    serving = max((facts for facts in heard if facts.get("serving")), key=_seniority, default=None)
    raft = (serving or {}).get("raft") or {}
    nodes = [_node(answer, serving) for answer in answers]
    return {
        "served": serving is not None,
        "domain": serving.get("domain") if serving else None,
        "leader": serving.get("place") if serving else None,
        "term": raft.get("term"),
        "commit_index": raft.get("commit_index"),
        "redundancy": raft.get("redundancy"),
        "serves_in_s": max((facts.get("serves_in_s") or 0 for facts in heard), default=0),
        "locks": serving.get("locks") if serving else None,
        "clock": {key: (serving.get("clock") or {}).get(key) for key in ("gate", "delta_ms")}
        if serving
        else None,
        "nodes": nodes,
        "faults": [
            *_faults(nodes, serving),
            *(fault for facts in heard for fault in unfit_certificate(facts)),
        ],
        "warnings": [warning for facts in heard for warning in _warnings(facts)],
    }


def _seniority(facts: dict[str, Any]) -> tuple[int, int]:
    first_token = str(facts.get("domain") or "0").partition(".")[0]
    return _whole(first_token), _whole((facts.get("raft") or {}).get("term"))


def _whole(text: object) -> int:
    return int(text) if isinstance(text, str | int) and str(text).isdigit() else 0


def _node(answer: Answer, serving: dict[str, Any] | None) -> dict[str, Any]:
    facts = answer.facts
    if facts is None:
        return {
            "place": answer.place,
            "admin": answer.address,
            "reachable": False,
            "error": str(answer.error),
        }
    raft = facts.get("raft") or {}
    return {
        "place": answer.place,
        "admin": answer.address,
        "reachable": True,
        "error": None,
        "role": facts.get("role"),
        "state": (facts.get("membership") or {}).get("state") or None,
        "waiting_for": (facts.get("membership") or {}).get("waiting_for") or [],
        "node_id": facts.get("node_id"),
        "domain": facts.get("domain"),
        "term": raft.get("term"),
        "commit_index": raft.get("commit_index"),
        "lag": _of_leader(serving, "raft", "members", facts, "lag"),
        "clock_difference_ms": _of_leader(serving, "clock", "peers", facts, "difference_ms"),
        "clock_error_ms": _of_leader(serving, "clock", "peers", facts, "error_ms"),
        "stopping": facts.get("stopping", False),
        "sessions": (facts.get("sessions") or {}).get("open"),
        "version": facts.get("version"),
    }


def _of_leader(
    serving: dict[str, Any] | None, group: str, listed: str, facts: dict[str, Any], key: str
) -> Any:
    """What the leader measures of the node that `facts` are of."""
    for row in ((serving or {}).get(group) or {}).get(listed) or []:
        if row.get("place") == facts.get("place"):
            return row.get(key)
    return None


def unfit_certificate(facts: dict[str, Any]) -> list[str]:
    """A certificate that would not pass: links that stand are kept, and none could be made anew, so no node that has
    one may be restarted.
    """
    fault = (facts.get("process") or {}).get("certificate_fault")
    return [f"{facts.get('place')}: {fault}"] if fault else []


def _warnings(facts: dict[str, Any]) -> list[str]:
    """What hinders nothing today, of one node: its certificate near its end, a file that it could not read anew."""
    place, process = facts.get("place"), facts.get("process") or {}
    found = []
    if not process.get("certificate_fault") and isinstance(
        ends_ms := process.get("certificate_ends_ms"), int
    ):
        days = (ends_ms - time.time_ns() // 1_000_000) // DAY_MS
        if days < SOON_DAYS:
            found.append(f"{place}'s certificate ends in {days} days: `ticketing cert rotate`")
    if process.get("reload_fault"):
        found.append(f"{place} could not read its files anew: {process['reload_fault']}")
    return found


def _faults(nodes: Sequence[dict[str, Any]], serving: dict[str, Any] | None) -> list[str]:
    """What an operator should look at, one line each; empty for a cluster in full health."""
    faults = []
    for node in nodes:
        if not node["reachable"]:
            faults.append(f"{node['place']} does not answer ({node['error']})")
        elif node["stopping"]:
            faults.append(f"{node['place']} is stopping")
        elif node["role"] == "candidate":
            faults.append(f"{node['place']} seeks a majority")
        elif node["role"] in ("waiting", "learner"):
            waits = f": waits for {', '.join(map(str, node['waiting_for']))}" if node["waiting_for"] else ""
            faults.append(f"{node['place']} is {node['role']}, not a member that votes{waits}")
        elif serving is not None and node["domain"] != serving.get("domain"):
            faults.append(f"{node['place']} is in another domain, {node['domain']}")
    if serving is None:
        faults.append("no leader serves")
        return faults
    redundancy = (serving.get("raft") or {}).get("redundancy")
    if isinstance(redundancy, int) and redundancy < 0:
        # The leader has not stepped down yet. Its gate is closed since it hears too few clocks: none of them is off.
        faults.append("no majority answers: nothing is granted until one does")
        return faults
    if (serving.get("clock") or {}).get("gate") == "closed":
        faults.append("the clocks are too far apart: nothing is granted (`ticketing clock` tells which)")
    if redundancy == 0 and len(nodes) > 1:
        faults.append("one more failure ends the domain")
    return faults
