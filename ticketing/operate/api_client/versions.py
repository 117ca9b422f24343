"""Judge the nodes' versions: one that is too old, and an upgrade that is not finished."""

from collections.abc import Iterable, Iterator, Sequence

from ticketing.common.advice import cmd
from ticketing.operate.api_client.client import AdminClient, Reply, platform_of, statuses_of
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.finding import Finding, passed, warned
from ticketing.protocol.releases import FINISHED, OLDEST, is_too_old
from ticketing.protocol.reports.models import NodeStatus
from ticketing.protocol.reports.platforms import Platform


def too_old(replies: Sequence[Reply]) -> Finding | None:
    """Return the finding about the nodes that this version cannot work with, if there are any."""
    statuses = statuses_of(replies)
    if not (problem := too_old_among(statuses)):
        return None
    if platform_of(replies) is Platform.KUBERNETES:
        remedy = f"roll the Helm release back, and upgrade it to {OLDEST} first"
    else:
        remedy = f"upgrade every node to {OLDEST} first, or stop all nodes and start them with this version"
    return Finding("version_too_old", problem, "fault", tuple(_old_versions(statuses)), remedy)


def too_old_among(statuses: Iterable[NodeStatus]) -> str:
    """Say which nodes this version cannot work with, or return "" if there are none."""
    versions = ", ".join(f"{name} runs {version}" for name, version in _old_versions(statuses).items())
    return versions and f"{versions}, and this version works only with nodes of {OLDEST} or later"


def _old_versions(statuses: Iterable[NodeStatus]) -> dict[str, str]:
    return {each.place: each.version for each in statuses if each.version and is_too_old(each.version)}


def version_details(statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    """Yield the rows of `doctor` about the releases and the cluster version."""
    versions = sorted({str(status.version) for status in statuses})
    if len(versions) > 1:
        yield warned("versions", "nodes", f"differ: {', '.join(versions)}", "upgrade the remaining nodes")
    elif versions:
        yield passed("versions", "nodes", f"all run {versions[0]}")
    lacking = [status.place for status in statuses if status.configured_cluster_version < FINISHED]
    if not lacking or too_old_among(statuses):  # `finish-upgrade` would refuse.
        return
    if any(status.cluster_version >= FINISHED for status in statuses):
        problem = f"node.toml on {', '.join(lacking)} lacks the cluster version, so an outage could turn weights off"
        yield warned("versions", "nodes", problem, "run " + cmd.FINISH_UPGRADE)
    else:
        problem = "the upgrade to 2.0 is not finished, so the cluster refuses weights"
        yield warned("versions", "nodes", problem, "allow them with " + cmd.FINISH_UPGRADE)


def require_supported(replies: Sequence[Reply]) -> None:
    """Raise `AdminError` if a node that has answered `GET /v1/status` is too old."""
    if finding := too_old(replies):
        raise AdminError(finding.code, finding.problem, finding.remedy)


async def check_node(client: AdminClient, address: str) -> None:
    """Raise `AdminError` unless one node answers promptly and runs a supported version.

    Call this before a search with a long timeout, so that a dead host does not get that time.
    """
    require_supported([Reply("", address, await client.call(address, "GET", "/v1/status"))])
