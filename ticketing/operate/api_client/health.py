"""Judge a cluster's health from the statuses of all nodes. Nothing here prints or picks an exit code.

`status`, `top`, `doctor`, `clock` and the commands that change a cluster show the findings of `cluster_health`.
"""

import math
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import msgspec

from ticketing.common.advice import Prose, cmd
from ticketing.operate.api_client.client import Reply, diagnose_replies, site_of, statuses_of
from ticketing.operate.api_client.clocks import clock_findings
from ticketing.operate.api_client.details import detail_findings, node_expiry
from ticketing.operate.api_client.errors import EXPIRED_HINT, CertificateExpiredError
from ticketing.operate.api_client.finding import CLOCK_CODES, Finding
from ticketing.operate.api_client.notices import application_findings
from ticketing.operate.api_client.power_cut import (
    DOMAIN_SETTINGS,
    SET_AUTO_RECOVER,
    MajorityOutlook,
    majority_outlook,
    will_auto_recover,
)
from ticketing.operate.api_client.versions import too_old
from ticketing.protocol.fields import AHEAD_MAX_S
from ticketing.protocol.reports.diagnosis import (
    ClusterState,
    Diagnosis,
    check_links,
    cut_off_nodes,
    serving_leader,
)
from ticketing.protocol.reports.models import (
    NAMED_CREDENTIALS,
    NodeList,
    NodeStatus,
    RedundancyLimit,
    RetiredHost,
)
from ticketing.protocol.reports.platforms import Platform, Site
from ticketing.protocol.reports.redundancy import consequence, problems, repairs
from ticketing.protocol.reports.remedies import (
    RemoveInstallation,
    RestartInTurn,
    StartNewDomain,
    UpdateAdminFile,
    UpdateFiles,
)

AHEAD_NOTICE_S = 120

_NO_CAUSE_YET = (
    "a node may have only just returned, so look again in a few seconds, and then run " + cmd.DOCTOR
)
_SHARED_CREDENTIALS = {
    "client_tokens": "client tokens",
    "peer_secrets": "peer secrets",
    "admin_tokens": "admin tokens",
    "authorities": "CA certificates",
}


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

    name: str | None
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
    details: list[Finding]
    """Only for `doctor`, `clock` and `top`, and not part of the JSON."""
    diagnosis: Diagnosis
    majority_recovery: MajorityOutlook | msgspec.UnsetType = msgspec.UNSET
    """Present if a node runs with `recover_with = "majority"`."""
    redundancy_limit: RedundancyLimit | msgspec.UnsetType = msgspec.UNSET
    """Present if faults of links, clocks or disks lower the redundancy."""

    @property
    def grants(self) -> bool:
        """Whether a leader answers and grants locks. `served` is also true while its clock gate is closed."""
        return self.served and self.diagnosis.state is ClusterState.SERVING

    def having(self, *codes: str) -> list[Finding]:
        """Return the findings with one of these codes."""
        return [finding for finding in self.findings if finding.code in codes]

    @property
    def clock_troubles(self) -> list[Finding]:
        """The findings about clocks, including a redundancy that they lower."""
        causes = () if self.redundancy_limit is msgspec.UNSET else self.redundancy_limit.causes
        limited = any(cause.code in ("clock", "time_source") for cause in causes)
        return self.having(*CLOCK_CODES, *("no_redundancy", "reduced_redundancy") * limited)

    def troubles_of(self, name: str) -> list[Finding]:
        """Return the findings about a node that need attention."""
        return [finding for finding in self.findings if finding.needs_attention and name in finding.nodes]

    def details_of(self, subject: str) -> list[Finding]:
        """Return the details about a node, or about `nodes`."""
        return [finding for finding in self.details if finding.subject == subject]

    def as_json(self) -> dict[str, Any]:
        """Return the keys of JSON output."""
        fields = {
            name: value for name, value in msgspec.structs.asdict(self).items() if value is not msgspec.UNSET
        }
        fields |= {
            "findings": [each.as_json() for each in self.findings],
            "diagnosis": self.diagnosis.as_json(),
        }
        return {name: msgspec.to_builtins(value) for name, value in fields.items() if name != "details"}


def cluster_health(replies: Sequence[Reply], *, allow_future_domain: bool = False) -> ClusterHealth:
    """Summarize the result of `fetch_statuses`, keeping the nodes in configured order."""
    statuses = statuses_of(replies)
    leader = serving_leader(statuses) or NodeStatus()
    diagnosis, site = diagnose_replies(replies), site_of(replies)
    platform = site.platform
    refused = too_old(replies)
    cut_off = {} if refused else dict(_cut_off_findings(statuses, platform))  # The network is not to blame.
    absences = [
        *filter(None, [refused]),
        *cut_off.values(),
        *(
            finding
            for reply in replies
            if reply.name not in cut_off and (finding := _role_finding(reply, leader))
        ),
    ]
    findings = [
        *absences,
        *_service_findings(leader, statuses, diagnosis, len(replies), explained=bool(absences)),
        *_expired_findings(leader, replies),
        *clock_findings(leader, statuses),
        *application_findings(leader, statuses),
        *_date_findings(leader, allowed=allow_future_domain),
        *_size_findings(leader, statuses, len(replies)),
        *_outdated_token_findings(statuses, platform),
        *_node_list_findings(statuses, platform),
        *_moved_findings(replies, platform),
        *_recovery_findings(statuses),
        *_delta_findings(leader, statuses, platform),
        *_credential_findings(statuses, platform),
        *_named_token_findings(statuses, platform),
        *(finding for status in statuses for finding in _process_findings(status)),
        *_restart_findings(statuses, site),
    ]
    # Passed through unparsed, so that the output keeps the keys of newer nodes.
    locks = next(
        (reply.body.get("locks") for reply in replies if reply.body and reply.status is leader), None
    )
    return ClusterHealth(
        name=cluster_name(statuses) or None,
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
        faults=[str(finding.message) for finding in findings if finding.level == "fault"],
        warnings=[str(finding.message) for finding in findings if finding.level == "warning"],
        findings=findings,
        details=list(detail_findings(leader, replies)),
        diagnosis=diagnosis,
        majority_recovery=majority_outlook(replies) or msgspec.UNSET,
        redundancy_limit=limit if (limit := leader.raft.redundancy_limit).causes else msgspec.UNSET,
    )


def cluster_name(statuses: Sequence[NodeStatus]) -> str:
    """Return the name that the nodes report, or "". If they disagree, the operator must see every name."""
    return ", ".join(sorted({status.process.cluster_name for status in statuses} - {""}))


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
        lag=leader.raft.member(status.place).last_lag,
        clock_difference_ms=clock.difference_ms,
        clock_error_ms=clock.error_ms,
        stopping=status.stopping,
        sessions=status.sessions.open,
        legacy_sessions=status.sessions.legacy,
        version=status.version,
    )


def _cut_off_findings(statuses: Sequence[NodeStatus], platform: Platform) -> Iterator[tuple[str, Finding]]:
    """Name the cause for a node that the leader does not hear. It is a fault once the node has noticed that too."""
    for name, peers in cut_off_nodes(statuses).items():
        own = next(status for status in statuses if status.place == name)
        problem = f"{name} is running, but is cut off from {' and '.join(peer.place for peer in peers)}"
        remedy = check_links([own, *peers], platform)
        if own.role == "candidate":
            yield (
                name,
                Finding("candidate", f"{problem}, so it is requesting votes", "fault", (name,), remedy),
            )
        else:
            yield name, Finding("cut_off", problem, "notice", (name,), remedy)


def _role_finding(reply: Reply, leader: NodeStatus) -> Finding | None:
    name, status = reply.name, reply.status
    about = partial(Finding, nodes=(name,))
    if status is None:
        return about("unreachable", f"{name} does not answer ({reply.error})")
    if status.stopping:
        return about("stopping", f"{name} is stopping")
    if status.role == "candidate":
        return about("candidate", f"{name} has no leader and is requesting votes")
    if status.role == "learner":
        return about("not_voter", f"{name} is catching up and does not vote yet")
    if status.role == "waiting":
        return about("not_voter", f"{name} is running but has not joined the cluster")
    if leader.serving and status.domain != leader.domain:
        return about("other_domain", f"{name} is in another domain, {status.domain}", remedy="restart it")
    if leader.raft.member(name).alive is False:
        problem = f"{name} is running, but has not responded to the leader in the last second"
        remedy = f"if this lasts, check its load and both directions of its link to {leader.place}"
        return about("not_responding", problem, "notice", remedy=remedy)
    return None


def _expired_findings(leader: NodeStatus, replies: Sequence[Reply]) -> Iterator[Finding]:
    """Explain a node that looks down but runs. This is a notice, because its silence already counts as a fault."""
    for reply in replies:
        if isinstance(reply.error, CertificateExpiredError) and leader.raft.member(reply.name).alive:
            problem = (
                f"{reply.name} still votes, but its certificate has expired, so it takes no new connections and"
                f" leaves the leadership to {leader.place}"
            )
            remedy = "do not restart it, because it could not rejoin; " + EXPIRED_HINT
            yield Finding("certificate_expired", problem, "notice", (reply.name,), remedy)


def _service_findings(
    leader: NodeStatus, statuses: Sequence[NodeStatus], diagnosis: Diagnosis, size: int, *, explained: bool
) -> Iterator[Finding]:
    """`explained` says that another finding names a node that the leader cannot count on."""
    if diagnosis.state is not ClusterState.SERVING:
        yield Finding("not_serving", diagnosis.summary)
    elif not leader.serving:
        yield Finding("not_serving", "the leader's admin API does not respond (" + diagnosis.cause + ")")
    limit = leader.raft.redundancy_limit
    if not limit.causes:
        if leader.raft.redundancy == 0 and size > 1:
            known = explained or any(status.disk_fault for status in statuses)
            problem = "one more node failure loses the majority, and a crash also loses all locks"
            yield Finding("no_redundancy", problem, remedy="" if known else _NO_CAUSE_YET)
    elif diagnosis.state is ClusterState.SERVING:
        message = f"{consequence(limit)}, because {problems(limit.causes)}"
        nodes = tuple(sorted({name for cause in limit.causes for name in cause.nodes}))
        if leader.raft.redundancy:
            yield Finding("reduced_redundancy", message, "notice", nodes, repairs(limit.causes))
        else:
            yield Finding("no_redundancy", message, "fault", nodes, repairs(limit.causes))


def _date_findings(leader: NodeStatus, *, allowed: bool) -> Iterator[Finding]:
    """Report fencing tokens that are ahead of the clock, as after `--first-token` or an earlier release's recovery."""
    ahead_s = (leader.seniority[0] >> 20) - (leader.wall_ms or math.inf) / 1000
    if ahead_s < AHEAD_NOTICE_S:
        return
    ahead = f"{ahead_s / 86_400:.0f} days" if ahead_s > 2 * 86_400 else f"{ahead_s / 60:.0f} minutes"
    problem = f"fencing tokens are dated {ahead} ahead of the clock of {leader.place}"
    if ahead_s > AHEAD_MAX_S and not allowed:
        advice = (
            "check that node's clock; if it is right, set allow_future_domain in clients, and pass"
            " --allow-future-domain to commands; `form` does not help"
        )
        yield Finding("domain_refused", f"{problem}, so clients refuse the cluster", remedy=advice)
    else:
        advice = (
            "until the clock catches up, only the state directories keep tokens rising, so do not lose them"
        )
        yield Finding("domain_ahead", problem, "notice", remedy=advice)


def _size_findings(leader: NodeStatus, statuses: Sequence[NodeStatus], listed: int) -> Iterator[Finding]:
    voters = len(leader.raft.voters)
    sizes = {"admin.toml": listed} | {
        status.place: len(status.configured_names)
        for status in statuses
        if status.membership.nodes or status.links.formats
    }
    wrong = ", ".join(f"{source} lists {size}" for source, size in sizes.items() if size != voters)
    if voters and wrong:
        remedy = "only " + cmd.RESIZE + " changes it, so run or finish that (see docs/operations/resize.md)"
        yield Finding("size_mismatch", f"the number of voters is {voters}, but {wrong}", remedy=remedy)


def _outdated_token_findings(statuses: Sequence[NodeStatus], platform: Platform) -> Iterator[Finding]:
    names = {status.place for status in statuses if status.tokens.outdated}
    for name in sorted(names.union(*(status.tokens.outdated_peers for status in statuses))):
        message = f"{name} has missed a change of tokens, so it cannot accept the new ones and avoids leading"
        yield Finding("tokens_outdated", message, nodes=(name,), remedy=UpdateFiles(platform))
    if locked := tuple(status.place for status in statuses if status.tokens.admits_no_client):
        message = f"no client can connect to {', '.join(locked)}, because every client token in the files is revoked"
        yield Finding("only_revoked_tokens", message, nodes=locked, remedy="run " + cmd.TOKEN_TIDY)


def _node_list_findings(statuses: Sequence[NodeStatus], platform: Platform) -> Iterator[Finding]:
    """These are notices, because the nodes keep retired hosts out and use the newest list without help."""
    hosts: dict[tuple[str, int], list[RetiredHost]] = {}
    for status in statuses:
        for host in status.membership.retired:
            hosts.setdefault((host.place, host.generation), []).append(host)
    for reports in hosts.values():
        last = max(reports, key=lambda host: host.last_attempt_ms or 0)
        now_ms = max(status.wall_ms or 0 for status in statuses)
        ago_s = max(0, now_ms - (last.last_attempt_ms or 0)) // 1_000
        message = (
            f"a replaced, removed or abandoned {last.place} at {last.address} tried to join and was refused"
            f" (attempts: {sum(host.attempts for host in reports)}, the last {ago_s:.0f} s ago)"
        )
        yield Finding("retired_host", message, "notice", remedy=RemoveInstallation(platform))
    if outdated := [status.place for status in statuses if status.membership.config_outdated]:
        message = f"node.toml on {', '.join(outdated)} has an outdated node list"
        remedy = "finish " + cmd.NODE_REPLACE + " or " + cmd.RESIZE + ", or " + UpdateFiles(platform)
        yield Finding("config_outdated", message, "notice", tuple(outdated), remedy)


def _recovery_findings(statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """These are notices, because a rolling restart waits for `status --check` while the nodes still differ."""
    recovering = [status for status in statuses if will_auto_recover(status) and not status.standalone]
    if recovering and (unset := [status.place for status in statuses if not will_auto_recover(status)]):
        message = (
            f"auto_recover is not set on {', '.join(unset)}, so the cluster would not recover from a power cut"
            " by itself"
        )
        yield Finding(
            "auto_recover_differs", message, "notice", tuple(unset), f"{SET_AUTO_RECOVER}, or in none"
        )
    for status in recovering:
        if reason := status.process.recovery_obstacle:
            message = f"auto_recover cannot work on {status.place}: {reason}"
            yield Finding("auto_recover_blocked", message, "notice", (status.place,))


def _delta_findings(
    leader: NodeStatus, statuses: Sequence[NodeStatus], platform: Platform
) -> Iterator[Finding]:
    """A domain keeps the clock limit with which it formed, through any number of restarts."""
    used = leader.clock.delta_ms
    names = [
        status.place
        for status in statuses
        if status.process.settings.get("cluster.delta_ms", used) != used
        and "cluster.delta_ms" not in status.process.restart_needed
    ]
    if used and names:
        message = (
            f"cluster.delta_ms on {', '.join(names)} is not in effect, because the cluster keeps the {used:g}"
            " ms with which it formed"
        )
        remedy = "to apply it, " + StartNewDomain(platform)
        yield Finding("delta_not_applied", message, "notice", tuple(names), remedy)


def _moved_findings(replies: Sequence[Reply], platform: Platform) -> Iterator[Finding]:
    """Explain a node that does not answer because admin.toml has missed a replacement or a resize."""
    lists = (status.membership.node_list for status in statuses_of(replies))
    newest = max(lists, key=lambda nodes: nodes.generation, default=NodeList())
    listed = {node.place: node.admin for node in newest.nodes}
    for reply in replies if newest.generation else ():
        if reply.status is None and listed.get(reply.name) != reply.address:
            where = f"is at {listed[reply.name]}" if reply.name in listed else "was removed"
            message = f"according to the other nodes, {reply.name} {where}, so admin.toml may be out of date"
            yield Finding("admin_file_outdated", message, "notice", (reply.name,), UpdateAdminFile(platform))


def _credential_findings(statuses: Sequence[NodeStatus], platform: Platform) -> Iterator[Finding]:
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
                f"the nodes use different {label} ({details})",
                remedy="finish the rotation, or " + UpdateFiles(platform),
            )


def _named_token_findings(statuses: Sequence[NodeStatus], platform: Platform) -> Iterator[Finding]:
    loaded = {status.place: status.process.loaded for status in statuses if status.process.loaded}
    entries = {
        node: {(kind, entry) for kind in NAMED_CREDENTIALS for entry in own.get(kind, ())}
        for node, own in loaded.items()
    }
    if not any(entries.values()):
        return
    if differing := set.union(*entries.values()) - set.intersection(*entries.values()):
        names = ", ".join(sorted({entry.partition(":")[0] for _, entry in differing}))
        message = f"the nodes disagree on the named tokens {names}"
        yield Finding("credentials_differ", message, remedy=UpdateFiles(platform))


def _restart_findings(statuses: Sequence[NodeStatus], site: Site) -> Iterator[Finding]:
    pending = {each.place: each.process.restart_needed for each in statuses if each.process.restart_needed}
    for keys in dict.fromkeys(pending.values()):
        names = tuple(name for name in pending if pending[name] == keys)
        message = (
            f"{', '.join(names)} {'need' if len(names) > 1 else 'needs'} a restart to apply {', '.join(keys)}"
        )
        yield Finding("restart_needed", message, "notice", names, restart_remedy(keys, site))


def restart_remedy(keys: Sequence[str], site: Site) -> Prose:
    """Return how to apply changed settings that a reload does not apply."""
    if DOMAIN_SETTINGS.isdisjoint(keys):
        return RestartInTurn(site)
    return "only a new domain can apply that, so " + StartNewDomain(site.platform)


def _process_findings(status: NodeStatus) -> Iterator[Finding]:
    name, process = status.place, status.process
    about = partial(Finding, nodes=(name,))
    if process.certificate_fault:
        # Open links survive an invalid certificate but new ones fail, so this node must not be restarted.
        yield about("certificate_invalid", f"{name} has an invalid certificate: {process.certificate_fault}")
    elif (soon := node_expiry(name, status)) and soon.needs_attention:
        message = f"the certificate of {name} {soon.problem!s}"
        yield about("certificate_expiring", message, "warning", remedy=soon.remedy)
    if status.disk_fault:
        message = (
            f"the disk of {name} is full or has failed ({status.disk_fault}); the node keeps running, but it could"
            " not resume or rejoin after a restart, and while it leads, new locks can get `busy`"
        )
        remedy = "free or repair the disk, correct the directory's owner and mode, or replace the node"
        yield about("disk_failed", message, remedy=remedy)
    if process.history_fault:
        message = f"{name} cannot write its history ({process.history_fault}); locks are not affected"
        remedy = "check the free space and the permissions of its state directory"
        yield about("history_failed", message, "notice", remedy=remedy)
    if (copy := process.history.copy).source:
        message = (
            f"{name} is copying the history from {copy.source} ({copy.percent} %); locks are not affected"
        )
        yield about("history_copying", message, "notice")
    elif process.history.copy_fault:
        message = f"{name} cannot copy the history ({process.history.copy_fault}); locks are not affected"
        remedy = "check the disks of both nodes; the node tries again by itself"
        yield about("history_copy_failed", message, "notice", remedy=remedy)
    if process.reload_fault:
        yield about("reload_failed", f"{name} could not reload its files: {process.reload_fault}", "warning")
    if status.sessions.legacy:
        # Only a notice: supported clients use the legacy frame too, and the node cannot tell them from unsafe ones.
        message = f"sessions on {name} that use the legacy acquire frame: {status.sessions.legacy}"
        remedy = "check that their client is safe (see docs/reference/clients.md)"
        yield about("legacy_sessions", message, "notice", remedy=remedy)
