"""kubernetes.md: drained and dead workers."""

import pytest

from tests.deploy.lab.kubernetes.operator import is_ready
from tests.deploy.lab.machines import wait_for
from tests.support.runbook import read_page

EXAMPLE = "worker-2"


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
        operator.follow("kubernetes", "Drain a worker", {EXAMPLE: worker})
        operator.wait_for_pods()
    assert operator.workers()[leader] != worker
    assert operator.node_ids() == nodes


def test_leader_on_a_dead_worker_rejoins_elsewhere(operator, roles):
    leader, _ = roles
    worker = operator.workers()[leader]
    with operator.client():
        operator.machines[worker].power_off()
        operator.follow("kubernetes", "Recover from a dead worker", {EXAMPLE: worker})
        assert operator.workers()[leader] != worker
    assert operator.healthy()["redundancy"] == 1


def test_drain_waits_while_another_worker_is_dead(operator, roles):
    leader, follower = roles
    workers = operator.workers()
    drain = read_page("kubernetes")["Drain a worker"][0].command.replace(EXAMPLE, workers[leader])
    with operator.client():
        operator.machines[workers[follower]].power_off()
        wait_for(lambda: not is_ready(operator.pods()[follower]), "Kubernetes notices the dead worker")
        assert "disruption budget" in operator.try_shell(f"{drain} --timeout 15s").stderr
        assert is_ready(operator.pods()[leader])

        operator.follow("kubernetes", "Recover from a dead worker", {EXAMPLE: workers[follower]})
        operator.shell(drain)
        operator.wait_for_pods()
    assert not {workers[leader], workers[follower]} & set(operator.workers().values())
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
