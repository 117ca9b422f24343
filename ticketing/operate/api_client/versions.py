"""Judge the nodes' versions: one that is too old, and an upgrade that is not finished."""

from collections.abc import Iterable, Iterator, Sequence

from ticketing.common.advice import Prose, cmd
from ticketing.operate.api_client.client import AdminClient, Reply, platform_of, statuses_of
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.api_client.finding import Finding, passed, warned
from ticketing.protocol.releases import FINISHED, OLDEST, WEIGHTS, is_too_old
from ticketing.protocol.reports.models import NodeStatus
from ticketing.protocol.reports.platforms import Platform

FINISHED_RELEASE = "3.0"
"""The first release that supports the cluster version `FINISHED`."""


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
    if not too_old_among(statuses):  # That fault has its own advice.
        yield from _unfinished(statuses)


def without_finished(statuses: Iterable[NodeStatus]) -> list[str]:
    """Return the nodes whose release does not support the cluster version that `finish-upgrade` sets."""
    return [status.place for status in statuses if status.supported_cluster_version < FINISHED]


def _unfinished(statuses: Sequence[NodeStatus]) -> Iterator[Finding]:
    in_force = max((status.cluster_version for status in statuses), default=FINISHED)
    remedy: Prose = "run " + cmd.FINISH_UPGRADE
    if in_force < FINISHED:
        lacks = "has no ID" if in_force >= WEIGHTS else "refuses weights, has no ID,"
        problem = f"the upgrade is not finished, so the cluster {lacks} and copies no history to a new node"
        remedy = f"once you will not roll back to {OLDEST}, " + remedy
    elif lacking := [status.place for status in statuses if status.configured_cluster_version < FINISHED]:
        problem = (
            f"node.toml on {', '.join(lacking)} lacks cluster version {FINISHED}, so an outage could lower it"
        )
    elif 0 < len(lacking := [status.place for status in statuses if not status.cluster_id]) < len(statuses):
        problem = f"node.toml on {', '.join(lacking)} lacks the cluster ID, so clients cannot check it there"
    else:
        return
    if behind := without_finished(statuses):  # `finish-upgrade` would refuse.
        remedy = f"upgrade {', '.join(behind)} to {FINISHED_RELEASE} first; " + remedy
    yield warned("versions", "nodes", problem, remedy)


def require_supported(replies: Sequence[Reply]) -> None:
    """Raise `AdminError` if a node that has answered `GET /v1/status` is too old."""
    if finding := too_old(replies):
        raise AdminError(finding.code, finding.problem, finding.remedy)


def has_token_filters(status: NodeStatus) -> bool:
    """Return whether a node knows the parameters `token_name` and `notes`. An older one rejects the request."""
    return status.supported_cluster_version >= FINISHED


def require_token_filters(status: NodeStatus) -> None:
    """Raise `AdminError` if a node cannot search by a token's name."""
    if not has_token_filters(status):
        raise AdminError(
            "version_too_old",
            f"{status.place} runs {status.version}, and a search by a token's name needs {FINISHED_RELEASE}",
            f"upgrade {status.place}, or search with --holder; "
            + cmd.LOCKS_LIST
            + " shows each lock's token name",
        )


async def check_node(client: AdminClient, address: str, *, by_token_name: bool = False) -> None:
    """Raise `AdminError` unless one node answers promptly and runs a version that supports the search.

    Call this before a search with a long timeout, so that a dead host does not get that time.
    """
    reply = Reply("", address, await client.call(address, "GET", "/v1/status"))
    require_supported([reply])
    if by_token_name and reply.status is not None:
        require_token_filters(reply.status)
