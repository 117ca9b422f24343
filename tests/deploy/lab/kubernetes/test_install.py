"""kubernetes.md: installing, stopping and uninstalling a release."""

from tests.deploy.lab.kubernetes.operator import CHART, SMALL
from tests.deploy.lab.machines import wait_for
from tests.support.runbook import commands


def remains(operator):
    """Return the names of the objects in the namespace, except the one that Kubernetes creates."""
    found = operator.get("all,pvc,secrets,pdb,serviceaccounts,roles,rolebindings")["items"]
    return {item["metadata"]["name"] for item in found} - {"default"}


def test_operator_needs_no_cluster_dns(operator):
    address = operator.pods()["ticketing-node-1"]["status"]["podIP"]
    assert operator.try_shell("getent hosts ticketing-node-1.ticketing.default.svc.cluster.local").returncode
    assert "unreachable" in operator.try_shell(f"ip route get {address}").stderr
    operator.follow("kubernetes", "Run commands")


def test_example_application_runs_under_restricted_pod_security(operator):
    pod = operator.application()
    operator.create(pod)
    wait_for(lambda: operator.get("pod report")["status"]["phase"] in ("Succeeded", "Failed"), "the pod ends")
    assert operator.get("pod report")["status"]["phase"] == "Succeeded"
    unrestricted = operator.try_shell(f"kubectl run other --image {pod['spec']['containers'][0]['image']}")
    assert 'violates PodSecurity "restricted' in unrestricted.stderr


def test_two_releases_share_a_namespace(operator):
    other = "kubectl exec deploy/other-ticketing-admin -- ticketing"
    with operator.client():
        operator.shell(f"helm install other {CHART} --set image=registry.example/ticketing:1 {SMALL} --wait")
        # The client holds this key in the first release.
        operator.shell(f"{other} acquire held-0 --wait 5")
        operator.follow(
            "kubernetes/uninstall",
            "Uninstall",
            {"uninstall ticketing": "uninstall other", "=ticketing": "=other-ticketing"},
        )
        wait_for(lambda: not [name for name in remains(operator) if "other" in name], "the release is gone")
    assert operator.healthy()["redundancy"] == 1


def test_lock_survives_when_all_pods_are_deleted(operator):
    before = operator.pod_ids()
    with operator.resuming():
        # The nodes must not wait ten minutes for each other's approval.
        operator.shell(f"kubectl delete pods --timeout 120s {' '.join(before)}")
        operator.wait_for_pods()
    assert not set(before.values()) & set(operator.pod_ids().values())


def test_uninstall_and_what_the_next_install_does_with_the_remains(operator):
    uninstall, delete = (line.command for line in commands("kubernetes/uninstall", "Uninstall"))
    with operator.resuming():
        operator.shell(uninstall)
        operator.install_chart()

    # The kept Secrets have the old tokens, so the holder of this lease is still a client of the next domain.
    operator.run("acquire seat --lease 250")
    operator.shell(uninstall)
    operator.shell(delete.replace("pvc,secret", "pvc"))
    operator.shell(f"helm install ticketing {CHART} --set image=registry.example/ticketing:1 {SMALL}")
    operator.assert_waits_for_old_leases("seat")

    operator.follow("kubernetes/uninstall", "Uninstall")
    operator.shell("kubectl delete pods client report --ignore-not-found")
    wait_for(lambda: not remains(operator), "nothing is left")
