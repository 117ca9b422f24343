"""kubernetes.md: what a release repairs by itself. Each test has its own release."""

import datetime
import json
import time

import pytest

from tests.deploy.lab.kubernetes.operator import ADMIN, CHANGE, CHART, SMALL, is_ready, own_namespace
from tests.deploy.lab.machines import wait_for
from ticketing.operate.config.issuing import make_ca, make_node_certificate

INSTALL = f"helm install ticketing {CHART} --set image=registry.example/ticketing:1 {SMALL}"
UPGRADE = f"{CHANGE} --wait"
ONE_WORKER = r"--set 'nodeSelector.kubernetes\.io/hostname=worker-5'"

# It keeps the directory's lock, so that the admin pod cannot renew them.
SHORT_CERTIFICATES = """
import pathlib, time
from ticketing.operate.kubernetes import chart_directory as chart
from ticketing.operate.config import issuing
issuing.NODE_DAYS = 45 / 86400
with chart.changing(chart.Release.from_environment(), pathlib.Path("/admin/ticketing-cluster")) as cluster:
    chart.renew(cluster)
    chart.delivery_for(cluster).publish()
    while not pathlib.Path("continue").exists():
        time.sleep(1)
"""

METRICS = """
from ticketing.operate.api_client.client import run_blocking
from ticketing.operate.lookup.settings import admin_access
from ticketing.common.inputs.client_file import ConnectionFlags
access = admin_access(ConnectionFlags(config="."))
print(run_blocking(access, lambda client: client.text(access.nodes[2][1], "/metrics")))
"""


@pytest.fixture
def operator(lab):
    with own_namespace(lab) as operator:
        yield operator


def test_corrected_image_reaches_every_pod(operator):
    operator.shell(f"{INSTALL} --set image=registry.example/ticketing:typo,imagePullPolicy=Never")
    wait_for(lambda: len(operator.pods()) == 3, "the pods exist")
    operator.shell(f"{UPGRADE} --set image=registry.example/ticketing:1 --timeout 200s")
    operator.wait_for_log("The cluster serves")
    assert operator.images() == {"1"}
    operator.shell("helm test ticketing")


def test_one_worker_serves_once_the_nodes_may_share_it(operator):
    operator.shell(f"{INSTALL} {ONE_WORKER}")
    operator.wait_for_log("anti-affinity")
    operator.wait_for_log("waiting for nodes")
    operator.shell(f"{UPGRADE} --set spread=none --timeout 200s")
    assert operator.healthy()["redundancy"] == 1


def test_cluster_that_never_formed_is_installed_again_with_one_node(operator):
    operator.shell(f"{INSTALL} {ONE_WORKER}")
    operator.wait_for_log("waiting for nodes")
    operator.shell("helm uninstall ticketing --wait")
    operator.shell(f"{INSTALL} {ONE_WORKER} --set nodes=1")
    operator.wait_for_log("form --first")
    operator.shell(f"{ADMIN} form --first --yes")
    operator.shell("helm test ticketing")


def test_release_that_was_scaled_to_zero_serves_again_and_blocks_no_eviction_meanwhile(operator):
    operator.shell(f"{INSTALL} --set settings.node.resume_within_s=1 --wait")
    domain, token = operator.healthy()["domain"], operator.fencing_token()
    operator.shell("kubectl scale statefulsets,deployments --all --replicas 0")
    operator.wait_for_pods(0)

    operator.shell("kubectl scale statefulsets --all --replicas 1")
    wait_for(
        lambda: operator.pods().get(operator.pod, {}).get("status", {}).get("phase") == "Running", "it runs"
    )
    # The request of `kubectl drain`, which would harm the other tests' pods.
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": operator.pod}})
    path = f"/api/v1/namespaces/{operator.namespace}/pods/{operator.pod}/eviction"
    operator.shell(f"echo '{eviction}' | kubectl create --raw {path} --filename -")

    operator.shell("kubectl scale statefulsets --all --replicas 3")
    operator.wait_for_pods()
    assert operator.healthy()["domain"] != domain
    assert operator.fencing_token() > token


def test_waiting_rollout_ends_at_its_deadline_or_without_a_network_and_keeps_the_locks(operator):
    operator.shell(f"{INSTALL} --set rolloutWaitSeconds=120 --wait")
    # Without the admin pod, nothing repairs node-1 before the rollout reaches it.
    operator.shell("kubectl scale deploy/ticketing-admin --replicas 0")
    operator.shell("kubectl set image pod/ticketing-node-1 ticketing=registry.example/ticketing:broken")
    operator.pod = "ticketing-node-2"
    operator.wait_for(lambda status: status["redundancy"] == 0, "node-1 is down")
    begun_s = time.monotonic()
    operator.shell("kubectl rollout restart statefulset/ticketing-node")
    operator.wait_for_hook("ticketing-node-3")

    # Prometheus finds its targets among the endpoints, so the deleted pod must stay there for the alert.
    (endpoints,) = operator.get("endpoints ticketing")["subsets"]
    assert "ticketing-node-3" in [address["hostname"] for address in endpoints["addresses"]]
    page = operator.shell(
        f"kubectl exec {operator.pod} -- python -c '{METRICS}' | grep ^ticketing_stop_notice"
    )
    assert 0 < float(page.split()[-1]) <= 120

    time.sleep(max(0, begun_s + 75 - time.monotonic()))
    with operator.pausing("ticketing-node-3"):
        pass
    assert time.monotonic() > begun_s + 120

    operator.pod = "ticketing-node-3"
    with operator.pausing("ticketing-node-2"):
        operator.beside_node("ticketing-node-2", "nsenter --net --target $node ip link set eth0 down")
        operator.shell("kubectl wait --for delete --timeout 80s pod/ticketing-node-2")
    operator.wait_for_rollout()


def test_expired_certificates_are_named_and_renewed_and_deleted_secrets_come_back(operator):
    operator.shell(f"{INSTALL} --wait")
    pods = operator.pod_ids()
    with operator.client():
        script = "sh -c 'python -c \"$0\" > /proc/1/fd/1 2>&1 &'"
        operator.shell(f"kubectl exec deploy/ticketing-admin -- {script} '{SHORT_CERTIFICATES}'")
        wait_for(lambda: not any(map(is_ready, operator.pods().values())), "no pod is ready", 180)
        assert "certificate has expired" in operator.try_shell(f"{ADMIN} status").stderr
        operator.shell("kubectl exec deploy/ticketing-admin -- touch continue")
        operator.wait_for_pods()

        operator.shell("kubectl delete secrets --selector ticketing/cluster=ticketing")
        operator.wait_for_log("Restored the Secret ticketing-nodes")
        operator.shell("helm test ticketing")
        wait_for(
            lambda: not operator.try_shell(f"{operator.ticketing} status --check").returncode, "all is well"
        )
    assert operator.pod_ids() == pods


def test_applications_follow_a_new_ca_in_the_users_secret(operator):
    def issue():
        now = datetime.datetime.now(datetime.UTC)
        hosts = [f"ticketing-node-{n}.ticketing.{operator.namespace}.svc.cluster.local" for n in (1, 2, 3)]
        ca = make_ca("issuer", now)
        contents = (ca.certificate, *make_node_certificate(ca, "nodes", hosts, now))
        files = zip(("ca.crt", "tls.crt", "tls.key"), contents, strict=True)
        operator.machine.write({f"{operator.home}/tls/{name}": content.decode() for name, content in files})
        operator.shell(
            "kubectl create secret generic own --from-file tls --dry-run=client -o json | kubectl apply -f -"
        )
        return ca.certificate

    issue()
    operator.shell(f"{INSTALL} --set tls.existingSecret=own --wait")
    with operator.client():
        ca = issue()
        operator.wait_for_log("and the previous one")
        wait_for(lambda: operator.secret_file("client", "client.ca.pem") == ca, "only the new CA is left")
        read = "kubectl exec client -- cat /etc/ticketing/client.ca.pem"
        wait_for(lambda: ca.decode() in operator.try_shell(read, quiet=True).stdout, "the mount follows")
        operator.shell("kubectl exec client -- ticketing acquire seat")


def test_wrong_storage_class_is_named_with_a_remedy_that_works(operator):
    operator.shell(f"{INSTALL} --set storage.className=gp3")
    claims = "node-ticketing-node-1 node-ticketing-node-2 node-ticketing-node-3"
    remedy = f"kubectl --namespace {operator.namespace} delete pvc {claims}"
    operator.wait_for_log("The storage class gp3 has not provided a volume")
    operator.wait_for_log(remedy)
    operator.shell(f"helm uninstall ticketing --wait && {remedy} && {INSTALL}")
    operator.wait_for_log("form --first")


def test_majority_recovers_from_a_power_cut_without_its_third_worker(operator):
    """This comes last, because the tests after it would wait for all other files too."""
    operator.wait_until_alone()
    operator.shell(f"{INSTALL} --set settings.cluster.recover_with=majority --wait")
    operator.pod, workers = "ticketing-node-2", operator.workers()
    # The first cover includes the wait for old leases, which the chart ends a moment later.
    operator.wait_for(lambda status: status["majority_recovery"]["wait_s"] <= 30, "the wait is short")
    domain, token = operator.healthy()["domain"], operator.fencing_token()
    try:
        for worker in workers.values():
            operator.machines[worker].power_off()
        for pod in ("ticketing-node-2", "ticketing-node-3"):
            operator.machines[workers[pod]].power_on()
        status = f"{operator.ticketing} status"
        wait_for(lambda: not operator.try_shell(status, quiet=True).returncode, "two nodes serve", 240)
        operator.wait_for(lambda status: status["served"] and status["domain"] != domain, "two nodes recover")
        held = operator.run("acquire seat --wait 30 --lease 250")["token"]
        assert int(held) > token
    finally:
        operator.lab.repair()
    operator.wait_for_pods()
    assert operator.healthy()["redundancy"] == 1
    operator.run(f"release seat {held}")
