"""Read what Kubernetes reports about the nodes' StatefulSet, pods and volume claims."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from ticketing.operate.deploy.kubernetes import api

NUMBERS = range(1, 6)
_CONTAINER = "ticketing"
_STOP_S = 40
"""The time that a node needs to stop with the chart's default settings."""


class NodePod(NamedTuple):
    """A node's pod."""

    number: int
    uid: str
    revision: str
    scheduled: bool = True
    running: bool = True
    """Whether the node's own container runs."""
    restarting: bool = False
    """That container has run before and is not in a crash loop, as after its worker's reboot."""
    ready: bool = True
    terminating: bool = False
    evicted: bool = False
    hurried: bool = False
    """It was deleted with less than its usual grace period."""
    obstacle: str = ""
    """Why the pod cannot start."""
    spare_s: int = 0
    """The pod's grace period, less the time that its node needs to stop and save its state."""
    worker: str = ""

    @property
    def node(self) -> str:
        """The node's name."""
        return f"node-{self.number}"


class NodeSet(NamedTuple):
    """The nodes' StatefulSet. The defaults stand for one that is deleted."""

    replicas: int = 0
    revision: str | None = None
    """The newest revision, or None while the controller has not reported it."""
    rolls_all: bool = False
    """Every new pod gets that revision. An operator can prevent that with a partition or with OnDelete."""
    settings: str | None = None
    """The checksum of the chart's newest settings."""
    last_complete: str | None = None
    """The revision of the last rollout that finished."""


class Workload(NamedTuple):
    """The objects of one release. They are read one by one, because RBAC cannot limit a list by name."""

    namespace: str
    name: str

    def pod(self, number: int, timeout_s: float = api.TIMEOUT_S) -> NodePod | None:
        """Return a node's pod, if it exists."""
        found = api.get(f"/api/v1/namespaces/{self.namespace}/pods/{self.name}-node-{number}", timeout_s)
        return _parse_pod(number, found) if found and "spec" in found else None

    def pods(self) -> list[NodePod]:
        """Return the pods that exist."""
        return [pod for number in NUMBERS if (pod := self.pod(number))]

    def node_set(self) -> NodeSet:
        """Return the StatefulSet."""
        found = api.get(f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/{self.name}-node")
        if found is None or "deletionTimestamp" in found["metadata"]:
            return NodeSet()
        spec, status = found["spec"], found["status"]
        observed = status.get("observedGeneration") == found["metadata"]["generation"]
        containers = spec.get("template", {}).get("spec", {}).get("initContainers", ())
        variables = {each["name"]: each.get("value") for one in containers for each in one.get("env", ())}
        return NodeSet(
            replicas=spec.get("replicas", 1),
            revision=status.get("updateRevision") if observed else None,
            rolls_all=spec["updateStrategy"].get("rollingUpdate", {}).get("partition") == 0,
            settings=variables.get("SETTINGS"),
            last_complete=status.get("currentRevision"),
        )

    def is_shutting_down(self, worker: str) -> bool:
        """Return whether a kubelet reports its machine's shutdown. This needs the chart's `watchWorkerShutdown`."""
        found = api.get(f"/api/v1/nodes/{worker}") or {}
        conditions = found.get("status", {}).get("conditions", ())
        return any("node is shutting down" in each.get("message", "") for each in conditions)

    def unbound_claims(self, pods: Sequence[NodePod]) -> dict[str, str]:
        """Return the storage class of each claim that keeps its pod from a worker because it has no volume."""
        claims = {}
        for pod in pods:
            if not pod.scheduled and any(word in pod.obstacle.lower() for word in ("volume", "storageclass")):
                name = f"node-{self.name}-{pod.node}"
                found = api.get(f"/api/v1/namespaces/{self.namespace}/persistentvolumeclaims/{name}")
                if found and found["status"].get("phase") == "Pending":
                    claims[name] = found["spec"].get("storageClassName", "")
        return claims


def _parse_pod(number: int, pod: dict[str, Any]) -> NodePod:
    metadata, spec, status = pod["metadata"], pod["spec"], pod.get("status", {})
    conditions = {each["type"]: each for each in status.get("conditions", ())}
    containers = (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ()))
    states = [each.get("state", {}) for each in containers]
    reasons = [state["waiting"].get("reason", "") for state in states if "waiting" in state]
    own: dict[str, Any] = next((each for each in containers if each["name"] == _CONTAINER), {})
    has_run = "terminated" in own.get("state", {}) or "terminated" in own.get("lastState", {})
    usual_grace_s = spec.get("terminationGracePeriodSeconds", 0)
    grace_s = metadata.get("deletionGracePeriodSeconds", usual_grace_s)
    # The chart gives a node that fails its liveness probe just the time to stop.
    probes = (
        each.get("livenessProbe", {}) for each in spec.get("containers", ()) if each["name"] == _CONTAINER
    )
    stop_s = next(probes, dict[str, int]()).get("terminationGracePeriodSeconds", _STOP_S)
    return NodePod(
        number=number,
        uid=metadata["uid"],
        revision=metadata.get("labels", {}).get("controller-revision-hash", ""),
        scheduled=bool(spec.get("nodeName")),
        running="running" in own.get("state", {}),
        restarting=has_run and "CrashLoopBackOff" not in reasons,
        ready=conditions.get("Ready", {}).get("status") == "True",
        terminating="deletionTimestamp" in metadata,
        evicted=conditions.get("DisruptionTarget", {}).get("status") == "True",
        hurried=grace_s < usual_grace_s,
        obstacle=conditions.get("PodScheduled", {}).get("message") or next(iter(reasons), ""),
        spare_s=grace_s - stop_s,
        worker=spec.get("nodeName", ""),
    )
