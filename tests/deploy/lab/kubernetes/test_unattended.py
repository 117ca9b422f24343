"""kubernetes.md: what a release repairs by itself. Each test has its own release."""

import base64
import datetime
import json

import pytest

from tests.deploy.lab import layers
from tests.deploy.lab.kubernetes.operator import ADMIN, CHART, SMALL, is_ready, own_namespace
from tests.deploy.lab.machines import wait_for
from ticketing.config.issuing import make_ca, make_node_certificate

VERSION_1_1 = "0817268"
INSTALL = f"helm install ticketing {CHART} --set image=registry.example/ticketing:1 {SMALL}"
UPGRADE = f"helm upgrade ticketing {CHART} --reset-then-reuse-values --wait"
ONE_WORKER = r"--set 'nodeSelector.kubernetes\.io/hostname=worker-5'"

# It keeps the directory's lock, so that the admin pod cannot renew them.
SHORT_CERTIFICATES = """
import pathlib, time
from ticketing.cli.procedures import chart_directory as chart
from ticketing.config import issuing
issuing.NODE_DAYS = 45 / 86400
with chart.changing(chart.Release.from_environment(), pathlib.Path("/admin/ticketing-cluster")) as cluster:
    chart.renew(cluster)
    chart.delivery_for(cluster).publish()
    while not pathlib.Path("continue").exists():
        time.sleep(1)
"""


@pytest.fixture
def operator(lab):
    with own_namespace(lab) as operator:
        yield operator


def wait_for_log(operator, text):
    def log():
        return operator.try_shell("kubectl logs deploy/ticketing-admin", quiet=True).stdout

    wait_for(lambda: text in log(), f"the admin pod logs {text!r}")
    print(log())


def secret_file(operator, secret, key):
    return base64.b64decode(operator.get(f"secret ticketing-{secret}")["data"][key])


def test_corrected_image_reaches_every_pod(operator):
    operator.shell(f"{INSTALL} --set image=registry.example/ticketing:typo,imagePullPolicy=Never")
    wait_for(lambda: len(operator.pods()) == 3, "the pods exist")
    operator.shell(f"{UPGRADE} --set image=registry.example/ticketing:1 --timeout 200s")
    wait_for_log(operator, "The cluster serves")
    assert operator.images() == {"1"}
    operator.shell("helm test ticketing")


def test_one_worker_serves_once_the_nodes_may_share_it(operator):
    operator.shell(f"{INSTALL} {ONE_WORKER}")
    wait_for_log(operator, "anti-affinity")
    wait_for_log(operator, "waiting for nodes")
    operator.shell(f"{UPGRADE} --set spread=none --timeout 200s")
    assert operator.healthy()["redundancy"] == 1


def test_cluster_that_never_formed_is_installed_again_with_one_node(operator):
    operator.shell(f"{INSTALL} {ONE_WORKER}")
    wait_for_log(operator, "waiting for nodes")
    operator.shell("helm uninstall ticketing --wait")
    operator.shell(f"{INSTALL} {ONE_WORKER} --set nodes=1")
    wait_for_log(operator, "form --first")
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
        wait_for_log(operator, "Restored the Secret ticketing-nodes")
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
        wait_for_log(operator, "and the previous one")
        wait_for(lambda: secret_file(operator, "client", "client.ca.pem") == ca, "only the new CA is left")
        read = "kubectl exec client -- cat /etc/ticketing/client.ca.pem"
        wait_for(lambda: ca.decode() in operator.try_shell(read, quiet=True).stdout, "the mount follows")
        operator.shell("kubectl exec client -- ticketing acquire seat")


def test_release_of_version_1_1_upgrades_with_its_locks_and_its_settings(operator):
    operator.lab.load({"1.1": []}, VERSION_1_1)
    layers.copy_source(operator.machine.path(f"{operator.home}/released"), VERSION_1_1)
    operator.follow(
        "kubernetes",
        "Install",
        {CHART: f"~/released/ticketing/deploy/chart {SMALL}", "ticketing:1 --wait": "ticketing:1.1 --wait"},
    )
    client = operator.get("secret ticketing-client")["data"]
    with operator.client():
        operator.follow("kubernetes", "Upgrade")
    assert operator.images() == {"2"}
    assert operator.get("secret ticketing-client")["data"] == client
    settings = secret_file(operator, "nodes", "node-1.toml")
    assert (b"auto_recover" in settings, b"stop_wait_s = 5\n" in settings) == (False, True)
    assert "error" not in operator.shell("kubectl logs deploy/ticketing-admin")
