"""The pre-stop hook of the chart's nodes: keep a node serving until the cluster can do without it.

The StatefulSet controller owns the order of a rollout. It deletes the outdated pod with the highest ordinal, even if
a pod with a lower one is down. A node cannot tell that SIGTERM from its worker's shutdown, which allows only seconds.
The hook runs before the signal, and asks Kubernetes for the cause.

Invariant: a change of the StatefulSet stops no node that the majority needs. The hook does not delay
an eviction or a worker's shutdown, and it delays a deletion by hand only during a rollout.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Sequence

from ticketing.admin.client import AdminAccess, Reply, call, diagnose_replies, fetch_statuses, statuses_of
from ticketing.admin.diagnosis import ClusterState
from ticketing.admin.errors import AdminError
from ticketing.admin.models import CanStop, parse
from ticketing.deploy.kubernetes import api
from ticketing.deploy.kubernetes.pods import NodePod, NodeSet, Workload

WAIT_MAX_S = 12 * 3600
"""The chart adds this to the pods' grace period."""
FIRST_LOOK_S = 3.0
"""With `stop_wait_s` and the save, this must fit the 15 s of notice that a worker may give."""
POLL_S = 1.0
TEARDOWN_POLLS = 15
"""The controller replaces a missing pod much sooner than this, unless the namespace is being deleted."""


def is_rolled(own: NodePod, pods: Sequence[NodePod], node_set: NodeSet) -> bool:
    """Return whether a pod was deleted for a change of the StatefulSet. A rollback can make it current again."""
    return own.number > node_set.replicas or any(pod.revision != node_set.revision for pod in pods)


def _looks_torn_down(pods: Sequence[NodePod], node_set: NodeSet) -> bool:
    """A deleted namespace admits no new pod, and keeps the StatefulSet and the Role until its pods are gone."""
    return len(pods) < node_set.replicas and all(pod.terminating for pod in pods)


def may_stop(own: NodePod, pods: Sequence[NodePod], replies: Sequence[Reply], *, leader_agrees: bool) -> bool:
    """Return whether the cluster can do without a pod's node now."""
    statuses = {status.place: status for status in statuses_of(replies)}
    # A silent node may still vote, unless it has been removed or nothing shows that the cluster runs.
    may_vote = any(reply.name == own.node for reply in replies) and (own.ready or bool(statuses))
    is_member = statuses[own.node].domain is not None if own.node in statuses else may_vote
    if not is_member or len(replies) == 1 or diagnose_replies(replies).state is ClusterState.MAJORITY_LOST:
        return True
    alive = [pod for pod in pods if pod.node in statuses and statuses[pod.node].domain]
    staying = [pod for pod in alive if pod.ready and not pod.terminating]
    # Two hooks must not count on each other, so the lower ordinal goes first. An urgent stop goes before both.
    later = (pod for pod in alive if pod.terminating and pod.number > own.number)
    staying += [pod for pod in later if not pod.evicted and not pod.hurried]
    return leader_agrees and len(staying) > len(replies) // 2


def wait_for_turn(workload: Workload, number: int, read_access: Callable[[], AdminAccess]) -> None:
    """Return when the node may get its SIGTERM. If this raises, Kubernetes sends the signal too, and logs why."""
    until_s, rolled, teardown_polls = time.monotonic() + WAIT_MAX_S, False, 0
    first = workload.pod(number, FIRST_LOOK_S)
    # A worker's shutdown and a failed liveness probe stop the container without deleting its pod.
    if first is None or not first.terminating or first.evicted or first.hurried:
        return
    while time.monotonic() < until_s:
        try:
            node_set, pods = workload.node_set(), workload.pods()
            own = next((pod for pod in pods if pod.uid == first.uid), None)
            rolled = rolled or is_rolled(first, pods, node_set)
            if own is None or own.hurried or not rolled or not node_set.replicas:
                return
            teardown_polls = teardown_polls + 1 if _looks_torn_down(pods, node_set) else 0
            if teardown_polls >= TEARDOWN_POLLS:
                return
            replies = fetch_statuses(access := read_access())
            # The statuses can take seconds, in which another pod may have been deleted.
            if may_stop(own, workload.pods(), replies, leader_agrees=_leader_agrees(access, replies, own)):
                return
        except api.AccessRefusedError:
            return  # The release is being uninstalled.
        except AdminError:
            pass  # The Kubernetes API is away, which is no reason to stop.
        time.sleep(POLL_S)


def _leader_agrees(access: AdminAccess, replies: Sequence[Reply], own: NodePod) -> bool:
    """Kubernetes takes a minute to notice a dead worker, but the leader knows within seconds."""
    for reply in replies:
        if reply.status is not None and reply.status.role == "leader":
            with contextlib.suppress(AdminError):
                answer = parse(CanStop, call(access, reply.address, "GET", f"/v1/can-stop?place={own.node}"))
                # The leader also objects if the node's disk has failed, but that pod must go to get a new volume.
                disk_failed = any(each.place == own.node and each.disk_fault for each in statuses_of(replies))
                return answer.can_stop or (disk_failed and answer.redundancy_after not in (None, -1))
    return False
