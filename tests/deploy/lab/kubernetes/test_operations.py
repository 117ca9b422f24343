"""The procedures in docs/operations/kubernetes/ that change a release's members or credentials."""

import json

import pytest

from tests.deploy.lab import credentials
from tests.deploy.lab.kubernetes.operator import ADMIN
from tests.deploy.lab.machines import wait_for
from tests.deploy.lab.operator import REFUSED, UNHEALTHY

RESTART_ADMIN = (
    "kubectl rollout restart deploy/ticketing-admin && kubectl rollout status deploy/ticketing-admin"
)


def assert_size(operator, nodes):
    """The voters, the pods and the disruption budget must agree."""
    operator.wait_for_pods(nodes)
    assert operator.healthy()["redundancy"] == nodes // 2
    assert operator.get("pdb ticketing")["spec"]["minAvailable"] == nodes - 1


def test_rotation_loses_no_lock_and_revokes_the_old_credentials(operator):
    def certificate():
        return operator.get("secret ticketing-nodes")["data"]["node-1.pem"]

    pods, before = operator.pod_ids(), certificate()
    operator.shell("kubectl exec deploy/ticketing-admin -- cp -r ticketing-cluster before")
    with operator.client():
        # The lab's kubelets refresh a mounted Secret every 10 s.
        operator.follow("kubernetes/credentials", "Rotate credentials", {"sleep 120": "sleep 25"})
    assert certificate() != before
    for command in ("acquire key", "status"):
        assert operator.try_shell(f"{ADMIN} {command} --config before").returncode == REFUSED
    assert operator.pod_ids() == pods
    operator.shell("helm test ticketing")


@pytest.mark.parametrize("procedure", credentials.PROCEDURES)
def test_change_of_credentials(operator, procedure):
    procedure(operator)


def test_restored_directory_does_not_bring_a_revoked_token_back(operator):
    def backup():
        return {"data": operator.get("secret ticketing-cluster")["data"]}

    def restore(saved):
        operator.machine.write({f"{operator.home}/backup.json": json.dumps(saved)})
        operator.shell("kubectl patch secret ticketing-cluster --patch-file ~/backup.json")

    operator.shell(f"{ADMIN} token add --name revoked")
    old = backup()
    operator.shell(f"{ADMIN} token remove revoked --yes")
    current, nodes = backup(), operator.get("secret ticketing-nodes")["data"]
    restore(old)
    operator.wait_for_log("the Secret ticketing-cluster is out of date")
    assert operator.try_shell(f"{ADMIN} token add --name other").returncode == UNHEALTHY
    assert operator.get("secret ticketing-nodes")["data"] == nodes
    restore(current)
    wait_for(lambda: operator.try_shell(f"{ADMIN} doctor").returncode == 0, "the pod reloads", step_s=5)


def test_tidy_recovers_from_a_backup_with_only_revoked_tokens(operator):
    old = {"data": operator.get("secret ticketing-cluster")["data"]}
    for kind in ("client", "admin"):
        operator.shell(f"{ADMIN} token rotate --kind {kind} --yes")
    operator.machine.write({f"{operator.home}/backup.json": json.dumps(old)})
    operator.shell("kubectl patch secret ticketing-cluster --patch-file ~/backup.json")
    operator.wait_for_log("the Secret ticketing-cluster is out of date")
    operator.shell("kubectl delete secret ticketing-nodes")

    def all_nodes_refuse():
        return operator.try_shell(f"{ADMIN} locks list").stderr.count("files is revoked") == 3

    wait_for(all_nodes_refuse, "the nodes load the old files", step_s=5)
    operator.shell(f"{ADMIN} token tidy")
    operator.healthy()


def test_node_with_a_lost_volume_rejoins(operator):
    before = operator.node_ids()
    with operator.client():
        operator.follow("kubernetes/workers", "Replace a lost volume")
        after = operator.node_ids()
    assert int(after.pop(1)) > int(before.pop(1))
    assert after == before


def test_resize_to_five_three_and_five_loses_no_lock(operator):
    with operator.client():
        assert_size(operator, 3)
        for section, nodes in (
            ("Grow to five nodes", 5),
            ("Shrink to three nodes", 3),
            ("Grow to five nodes", 5),
        ):
            # A new admin pod that still has nodes=5 must not undo the shrink.
            operator.follow(
                "kubernetes/resize", section, {"--yes": f"--yes && {RESTART_ADMIN}"} if nodes == 3 else {}
            )
            assert_size(operator, nodes)
    # The removed nodes had the same addresses as the new ones, which the operator must not be told to delete.
    assert "delete" not in operator.shell(f"{ADMIN} status --check")
