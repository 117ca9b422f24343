"""kubernetes/workers.md: drained and dead workers."""

import contextlib
import time

import pytest

from tests.deploy.lab.kubernetes.lab import NOTICE_S, WORKERS
from tests.deploy.lab.kubernetes.operator import CHANGE, is_ready
from tests.deploy.lab.machines import wait_for
from tests.support.runbook import commands

EXAMPLE = "worker-2"
PREPARE_FOR_SHUTDOWN = (
    "busctl emit /org/freedesktop/login1 org.freedesktop.login1.Manager PrepareForShutdown b true"
)


@pytest.fixture
def roles(operator):
    """Yield the leader's pod and a follower's, for the test to harm. The third one runs the test's commands."""
    operator.wait_until_alone()
    operator.wait_for_pods()
    nodes = sorted(operator.healthy()["nodes"], key=lambda node: node["role"] != "leader")
    leader, follower, operator.pod = (f"ticketing-{node['place']}" for node in nodes)
    yield leader, follower
    operator.lab.repair()


def test_drain_moves_the_leader_with_its_locks(operator, roles):
    leader, _ = roles
    worker, nodes = operator.workers()[leader], operator.node_ids()
    with operator.client():
        operator.follow("kubernetes/workers", "Drain a worker", {EXAMPLE: worker})
        operator.wait_for_pods()
    assert operator.workers()[leader] != worker
    assert operator.node_ids() == nodes


def test_leader_on_a_dead_worker_rejoins_elsewhere(operator, roles):
    leader, _ = roles
    worker = operator.workers()[leader]
    with operator.client():
        operator.machines[worker].power_off()
        operator.follow("kubernetes/workers", "Recover from a dead worker", {EXAMPLE: worker})
        assert operator.workers()[leader] != worker
    assert operator.healthy()["redundancy"] == 1


def test_drain_waits_while_another_worker_is_dead(operator, roles):
    leader, follower = roles
    workers = operator.workers()
    drain = commands("kubernetes/workers", "Drain a worker")[0].command.replace(EXAMPLE, workers[leader])
    with operator.client():
        operator.machines[workers[follower]].power_off()
        wait_for(lambda: not is_ready(operator.pods()[follower]), "Kubernetes notices the dead worker")
        assert "disruption budget" in operator.try_shell(f"{drain} --timeout 15s").stderr
        assert is_ready(operator.pods()[leader])

        operator.follow("kubernetes/workers", "Recover from a dead worker", {EXAMPLE: workers[follower]})
        operator.shell(drain)
        operator.wait_for_pods()
    assert not {workers[leader], workers[follower]} & set(operator.workers().values())
    assert operator.healthy()["redundancy"] == 1


@pytest.mark.parametrize("value", ["settings.log.level=verbose", "resources.requests.cpu=100"])
def test_bad_value_during_a_drain_keeps_the_values_that_work(operator, roles, value):
    operator.pod, workers = "ticketing-node-2", operator.workers()
    with operator.client():
        operator.shell(f"kubectl cordon {' '.join(set(WORKERS) - set(workers.values()))}")
        operator.shell(
            f"kubectl drain {workers['ticketing-node-1']} --ignore-daemonsets --delete-emptydir-data"
        )
        pending = wait_for(lambda: operator.pod_ids().get("ticketing-node-1"), "the next pod exists")
        operator.shell(f"{CHANGE} --set {value}")
        operator.assert_rollout_waits("ticketing-node-3")
        operator.wait_for_log("Keeping the previous values in ticketing-node-1")
        assert operator.pod_ids()["ticketing-node-1"] == pending

        last = operator.pod_ids()["ticketing-node-3"]
        operator.shell(f"kubectl uncordon {' '.join(WORKERS)}")
        wait_for(lambda: operator.pod_ids().get("ticketing-node-3", last) != last, "the rollout goes on")
        if value.startswith("settings"):
            operator.wait_for_log("settings.log.level")
            wait_for(
                lambda: is_ready(operator.pods()["ticketing-node-3"]),
                "it starts with the last valid settings",
            )
        operator.follow("kubernetes/upgrade", "Roll back")
    assert operator.healthy()["redundancy"] == 1


def test_node_resumes_after_a_reboot_during_a_stuck_rollout(operator, roles):
    operator.pod, rebooted = "ticketing-node-1", "ticketing-node-2"
    token, uid = operator.run("acquire reboot --lease 250")["token"], operator.pod_ids()[rebooted]
    operator.shell(f"{CHANGE} --set resources.requests.cpu=100")
    operator.wait_for_log("Insufficient cpu")
    machine = operator.machines[operator.workers()[rebooted]]
    operator.shell(f"kubectl exec {rebooted} -- sh -c 'kill 1'")
    # The kubelet must not start the node again before the worker is off.
    machine.check("kill -STOP $(pidof kubelet); sleep 9")
    machine.power_off()
    operator.lab.repair()
    operator.wait_for(lambda status: status["served"], "two nodes serve")
    assert operator.pod_ids()[rebooted] == uid
    operator.run(f"release reboot {token}")
    operator.follow("kubernetes/upgrade", "Roll back")


def test_change_after_the_death_of_the_admin_pods_worker_stops_nothing(operator, roles):
    operator.pod, worker = "ticketing-node-1", operator.workers()["ticketing-node-2"]
    others = " ".join(set(WORKERS) - {worker})
    operator.shell(f"kubectl cordon {others} && kubectl rollout restart deploy/ticketing-admin")
    operator.shell(f"kubectl rollout status deploy/ticketing-admin && kubectl uncordon {others}")
    with operator.client():
        operator.machines[worker].power_off()
        wait_for(
            lambda: not is_ready(operator.pods()["ticketing-node-2"]), "Kubernetes notices the dead worker"
        )
        operator.shell(f"{CHANGE} --set settings.limits.sessions=30000")
        operator.shell("kubectl rollout status deploy/ticketing-admin")
        operator.assert_rollout_waits("ticketing-node-3")
        operator.lab.repair()
        operator.wait_for_rollout()
    assert operator.healthy()["redundancy"] == 1


@contextlib.contextmanager
def rollout_beside_a_dead_worker(operator):
    """Start a rollout, in which node-3 and then node-2 wait for node-1."""
    operator.pod = "ticketing-node-2"
    operator.machines[operator.workers()["ticketing-node-1"]].power_off()
    operator.wait_for(lambda status: status["redundancy"] == 0, "the leader notices")
    operator.shell("kubectl rollout restart statefulset/ticketing-node")
    yield
    operator.lab.repair()
    operator.wait_for_rollout()
    assert operator.healthy()["redundancy"] == 1


@contextlib.contextmanager
def shutdown(operator, pod):
    """Give a pod's worker its notice, and reboot it after the block."""
    worker, until_s = operator.machines[operator.workers()[pod]], time.monotonic() + NOTICE_S
    worker.check(PREPARE_FOR_SHUTDOWN)
    wait_for(lambda: worker.name not in operator.lab.ready_workers(), "the kubelet reports the shutdown")
    time.sleep(max(0, until_s - time.monotonic()))
    yield
    worker.power_off()
    worker.power_on()


def test_waiting_rollout_keeps_the_locks_through_a_second_deletion_and_a_reboot(operator, roles):
    with rollout_beside_a_dead_worker(operator):
        with operator.pausing("ticketing-node-3"):
            # The new grace period has then passed. The node can save only because the kubelet keeps to the first.
            time.sleep(40)
            operator.follow("kubernetes/upgrade", "When a rollout waits")

        operator.pod = "ticketing-node-3"
        with operator.pausing("ticketing-node-2"), shutdown(operator, "ticketing-node-2"):
            # The kubelet sends no signal while the hook runs. systemd does, after it has stopped the kubelet.
            stop = "kill -STOP $(pidof kubelet); kill $node; while [ -e /proc/$node ]; do sleep 1; done"
            operator.beside_node("ticketing-node-2", stop)


def test_waiting_node_that_watches_its_worker_saves_within_the_notice(operator, roles):
    operator.shell(f"{CHANGE} --set watchWorkerShutdown=true --wait")
    with (
        rollout_beside_a_dead_worker(operator),
        operator.pausing("ticketing-node-3"),
        shutdown(operator, "ticketing-node-3"),
    ):
        pass


def test_hung_node_ends_with_the_grace_period_of_its_deletion(operator, roles):
    _, follower = roles
    with operator.client():
        operator.beside_node(follower, "kill -STOP $node")
        operator.shell(f"kubectl delete pod {follower} --grace-period 40 --timeout 120s")
        operator.wait_for_pods()
    assert operator.healthy()["redundancy"] == 1


def test_node_with_a_short_grace_period_beside_a_dead_worker_keeps_the_locks(operator, roles):
    leader, follower = roles
    token = operator.run("acquire seat --lease 250")["token"]
    operator.machines[operator.workers()[follower]].power_off()
    # An approval that came before the others noticed the power cut would prove nothing.
    operator.wait_for(lambda status: status["redundancy"] == 0, "the leader notices")
    operator.shell(f"kubectl delete pod {leader} --grace-period 15")
    operator.wait_for(lambda status: status["served"], "two nodes serve")
    operator.run(f"release seat {token}")
