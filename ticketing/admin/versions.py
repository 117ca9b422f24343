"""The one refusal of a cluster in which a node is too old."""

from __future__ import annotations

from collections.abc import Sequence

from ticketing.admin.client import Reply, platform_of, statuses_of
from ticketing.admin.errors import AdminError
from ticketing.admin.finding import Finding
from ticketing.inputs.platforms import Platform
from ticketing.releases import OLDEST, is_too_old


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


def require_supported(replies: Sequence[Reply]) -> None:
    """Raise `AdminError` if a node that has answered `GET /v1/status` is too old."""
    if finding := too_old(replies):
        raise AdminError(finding.code, finding.problem, finding.remedy)
