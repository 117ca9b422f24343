"""kubernetes.md: everything that replaces the pods of a running release."""

import contextlib

from tests.deploy.lab.kubernetes.operator import CHANGE, is_ready
from tests.deploy.lab.machines import wait_for


@contextlib.contextmanager
def rollout(operator):
    """The block must replace every pod while the client holds its lock, and each node must resume."""
    pods, nodes = operator.pod_ids(), operator.node_ids()
    with operator.client():
        yield
        # The command must not return before the rollout has ended.
        assert not set(pods.values()) & set(operator.pod_ids().values())
        assert all(map(is_ready, operator.pods().values()))
    assert operator.node_ids() == nodes


def test_upgrade_and_rollback_lose_no_lock(operator):
    with rollout(operator):
        operator.follow("kubernetes", "Upgrade")
    assert operator.images() == {"2"}
    with rollout(operator):
        operator.follow("kubernetes", "Roll back")
    assert operator.images() == {"1"}


def test_rollback_during_a_rollout_stops_no_second_node(operator):
    def is_replaced():
        return operator.pod_ids().get("ticketing-node-2") != before

    before, nodes = operator.pod_ids()["ticketing-node-2"], operator.node_ids()
    with operator.client():
        operator.shell(f"{CHANGE} --set image=registry.example/ticketing:2")
        wait_for(is_replaced, "the rollout reaches the second pod")
        log = operator.shell(
            "kubectl logs --follow ticketing-node-3 & helm rollback ticketing --wait && wait"
        )
        assert "stop approved by" in log
    assert (operator.images(), operator.node_ids()) == ({"1"}, nodes)


def test_broken_image_stops_the_rollout_at_one_pod(operator):
    def replaced():
        return [name for name, found in operator.pod_ids().items() if found != before[name]]

    def crashes():
        status = operator.pods().get("ticketing-node-3", {}).get("status", {})
        return max((each["restartCount"] for each in status.get("containerStatuses", ())), default=0)

    before = operator.pod_ids()
    with operator.client():
        broken = {"ticketing:2 --wait": "ticketing:broken --wait --timeout 15s && exit 1 || true"}
        assert "UPGRADE FAILED" in operator.follow("kubernetes", "Upgrade", broken)
        wait_for(lambda: crashes() >= 2, "the broken pod crashes repeatedly")
        assert replaced() == ["ticketing-node-3"]
        operator.follow("kubernetes", "Roll back")
        assert (replaced(), operator.images()) == (["ticketing-node-3"], {"1"})
    operator.healthy()


def test_changed_setting_restarts_the_pods(operator):
    with rollout(operator):
        operator.follow("kubernetes", "Change a setting")
    for number in (1, 2, 3):
        assert "sessions = 30000" in operator.shell(
            f"kubectl exec ticketing-node-{number} -- cat node-{number}.toml"
        )


def test_restart_loses_no_lock(operator):
    with rollout(operator):
        operator.follow("kubernetes", "Restart")
