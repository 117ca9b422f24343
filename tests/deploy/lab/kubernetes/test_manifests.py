"""kubernetes/manifests.md: a cluster from `ticketing deploy kubernetes`."""

import pytest

from tests.deploy.lab import layers
from tests.deploy.lab.kubernetes.operator import MANIFESTS, ManifestOperator, own_namespace
from tests.support.releases import LAST_RELEASE
from tests.support.runbook import commands

APPLY = "kubectl apply -f ticketing-cluster/deploy/kubernetes"


@pytest.fixture
def operator(lab):
    with own_namespace(lab, ManifestOperator) as operator:
        yield operator


def test_cluster_of_the_last_release_moves_to_the_new_manifests_and_follows_the_page(operator):
    operator.lab.load({"released": []}, LAST_RELEASE)
    layers.copy_source(operator.machine.path(f"{operator.home}/released"), LAST_RELEASE)
    init = commands(MANIFESTS, "Install")[0].command
    operator.shell(f"PYTHONPATH=~/released {init}")
    operator.remove_cluster_version()
    operator.shell(
        "PYTHONPATH=~/released ticketing deploy kubernetes --image registry.example/ticketing:released"
    )
    operator.shell(APPLY)
    operator.wait_for_pods()
    domain = operator.healthy()["domain"]

    with operator.client():
        operator.follow(MANIFESTS, "Upgrade")
        assert operator.images() == {"2"}
        operator.follow(MANIFESTS, "Run commands")
        with operator.finishing_the_upgrade():
            operator.shell("ticketing finish-upgrade --yes")
        for section, nodes in (("Grow to five nodes", 5), ("Shrink to three nodes", 3)):
            operator.follow(MANIFESTS, section)
            operator.wait_for_pods(nodes)
            assert operator.healthy()["redundancy"] == nodes // 2
            assert operator.get("pdb ticketing")["spec"]["minAvailable"] == nodes - 1
        before = operator.get("secret ticketing-nodes")["data"]
        operator.follow(MANIFESTS, "Rotate credentials")
        assert operator.get("secret ticketing-nodes")["data"]["node-1.pem"] != before["node-1.pem"]
    assert operator.healthy()["domain"] == domain


def test_manifests_that_are_applied_again_do_not_grant_a_held_key(operator):
    operator.follow(MANIFESTS, "Install")
    operator.run("acquire seat --lease 250")
    operator.follow(MANIFESTS, "Uninstall")
    assert operator.get("pods,pvc,secrets")["items"] == []
    operator.shell(APPLY)
    operator.assert_waits_for_old_leases("seat")
