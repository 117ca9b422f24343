"""Judge the nodes' versions: one that is too old, and an upgrade that is not finished."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ticketing.admin.client import Reply, platform_of, statuses_of
from ticketing.admin.errors import AdminError
from ticketing.admin.finding import Finding, passed, warned
from ticketing.advice import cmd
from ticketing.inputs.platforms import Platform
from ticketing.releases import FINISHED, OLDEST, is_too_old
from ticketing.reports.models import NodeStatus


def too_old(replies: Sequence[Reply]) -> Finding | None:
    """Return the finding about the nodes that this version cannot work with, if there are any."""
    old = {each.place: each.version for each in statuses_of(replies) if is_too_old(each.version or "")}
    if not old:
        return None
    versions = ", ".join(f"{name} runs {version}" for name, version in old.items())
    problem = f"{versions}, and this version works only with nodes of {OLDEST} or later"
    if platform_of(replies) is Platform.KUBERNETES:
        remedy = f"roll the Helm release back, and upgrade it to {OLDEST} first"
    else:
        remedy = f"upgrade every node to {OLDEST} first, or stop all nodes and start them with this version"
    return Finding("version_too_old", problem, "fault", tuple(old), remedy)


def left_behind(statuses: Sequence[NodeStatus]) -> Finding | None:
    """Return the finding about the nodes of 1.10 that the others refuse because the upgrade is finished."""
    old = {each.place: each.version for each in statuses if not each.cluster_version}
    if not old or all(each.cluster_version < FINISHED for each in statuses):
        return None
    versions = ", ".join(f"{name} runs {version}" for name, version in old.items())
    problem = f"{versions}, which the other nodes refuse because the upgrade to 2.0 is finished"
    remedy = f"start {', '.join(old)} with 2.0, and then run " + cmd.FINISH_UPGRADE
    return Finding("upgrade_finished", problem, "fault", tuple(old), remedy)


def version_details(statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Yield the rows of `doctor` about the releases and the cluster version."""
    versions = sorted({str(status.version) for status in statuses})
    if len(versions) > 1:
        yield warned("versions", "nodes", f"differ: {', '.join(versions)}", "upgrade the remaining nodes")
    elif versions:
        yield passed("versions", "nodes", f"all run {versions[0]}")
    lacking = [status.place for status in statuses if status.configured_cluster_version < FINISHED]
    if not lacking or not all(status.cluster_version for status in statuses):
        return
    if any(status.cluster_version >= FINISHED for status in statuses):
        problem = f"node.toml on {', '.join(lacking)} lacks the cluster version, so an outage could turn weights off"
        yield warned("versions", "nodes", problem, "run " + cmd.FINISH_UPGRADE)
    else:
        problem = "the upgrade to 2.0 is not finished, so the cluster refuses weights"
        remedy = "when you no longer need a rollback to 1.10, run " + cmd.FINISH_UPGRADE
        yield warned("versions", "nodes", problem, remedy)


def require_supported(replies: Sequence[Reply]) -> None:
    """Raise `AdminError` if a node that has answered `GET /v1/status` is too old."""
    if finding := too_old(replies):
        raise AdminError(finding.code, finding.problem, finding.remedy)
