"""Read the nodes' pods, and find those that a StatefulSet would never replace.

A rollout continues only when the last replaced pod is ready, and no node is ready without the others. Corrected
values therefore reach only one pod of a cluster that cannot start.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from typing import Any, NamedTuple

from ticketing.deploy.kubernetes import api
from ticketing.deploy.kubernetes.release import Release

_NODES = [f"node-{number}" for number in range(1, 6)]
_CONTAINER = "ticketing"


class NodePod(NamedTuple):
    """What Kubernetes reports about a node's pod."""

    node: str
    uid: str
    revision: str
    scheduled: bool
    running: bool
    """Whether the node's own container runs."""
    ready: bool
    terminating: bool
    obstacle: str
    """Why the pod cannot start, or ""."""

    @property
    def number(self) -> int:
        """The pod's ordinal."""
        return _NODES.index(self.node) + 1


def read_pods(release: Release) -> list[NodePod]:
    """Return the pods that exist. They are read one by one, because RBAC cannot limit a list by name."""
    found = {node: api.get(release.pod_path(node)) for node in _NODES}
    return [_parse(node, pod) for node, pod in found.items() if pod and "spec" in pod]


def wanted_revision(release: Release) -> str | None:
    """Return the revision that every new pod gets, or None if that is not certain."""
    found = api.get(f"/apis/apps/v1/namespaces/{release.namespace}/statefulsets/{release.name}-node")
    if found is None or found["status"].get("observedGeneration") != found["metadata"]["generation"]:
        return None
    # An operator can hold pods back with a partition or with OnDelete.
    rolls_all = found["spec"]["updateStrategy"].get("rollingUpdate", {}).get("partition") == 0
    return found["status"].get("updateRevision") if rolls_all else None


def stuck_pods(
    pods: Sequence[NodePod], revision: str | None, without_domain: Container[str]
) -> list[NodePod]:
    """Return the outdated pods to delete, given the nodes that have just reported that they are in no domain.

    Invariant: none of them runs a member. While any pod is ready, only unscheduled ones count, because the new
    revision may be the broken one.
    """
    down = not any(pod.ready for pod in pods)
    return [
        pod
        for pod in pods
        if revision not in (None, pod.revision) and not pod.terminating
        if not pod.scheduled or (down and (not pod.running or pod.node in without_domain))
    ]


def _parse(node: str, pod: dict[str, Any]) -> NodePod:
    metadata, status = pod["metadata"], pod.get("status", {})
    conditions = {each["type"]: each for each in status.get("conditions", ())}
    containers = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    states = {each["name"]: each.get("state", {}) for each in containers}
    reasons = (state["waiting"].get("reason", "") for state in states.values() if "waiting" in state)
    return NodePod(
        node=node,
        uid=metadata["uid"],
        revision=metadata.get("labels", {}).get("controller-revision-hash", ""),
        scheduled=bool(pod["spec"].get("nodeName")),
        running="running" in states.get(_CONTAINER, {}),
        ready=conditions.get("Ready", {}).get("status") == "True",
        terminating="deletionTimestamp" in metadata,
        obstacle=conditions.get("PodScheduled", {}).get("message") or next(reasons, ""),
    )
