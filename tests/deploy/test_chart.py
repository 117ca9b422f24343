"""The Helm chart, as Helm renders it. `make test-kubernetes` installs it."""

import json
import shutil
import subprocess

import kubernetes_validate
import msgspec
import pytest
import yaml

from tests.deploy.generate import init, manifests, pod_hosts
from tests.support.needs import missing
from tests.support.packages import dist
from tests.support.source_tree import PROJECT
from ticketing.operate.config.models import NodeFile
from ticketing.operate.deploy.files import render
from ticketing.operate.deploy.kubernetes import api
from ticketing.operate.deploy.kubernetes.pods import Workload
from ticketing.operate.deploy.kubernetes.release import Release
from ticketing.operate.deploy.monitoring import RUNBOOKS

pytestmark = pytest.mark.slow

CHART = PROJECT / "ticketing/deploy/chart"
EVERYTHING = (
    "nodes=5,spread=zones,storage.className=fast,priorityClassName=high,podLabels.team=a,podAnnotations.note=b,"
    "imagePullSecrets[0].name=pull,nodeSelector.pool=a,tolerations[0].operator=Exists,settings.limits.keys=2000000,"
    "credentials.existingSecret=tokens,tls.existingSecret=certificate,networkPolicy.enabled=true,"
    "gateway.enabled=true,gateway.tlsSecret=https,monitoring.enabled=true,monitoring.labels.release=prometheus,"
    "watchWorkerShutdown=true,tls.roots.configMap=roots"
)


def helm(*words):
    if shutil.which("helm") is None:
        missing("the chart needs Helm (`make helm` fetches it into build/helm/bin)")
    return subprocess.run(["helm", *words], capture_output=True, text=True, timeout=120, check=False)


def template(values="", release="ticketing", chart=CHART):
    return helm("template", release, chart, "--namespace", "shop", "--set", f"image=ticketing:test,{values}")


def objects(*arguments, **options):
    """Return the rendered objects by kind and name."""
    done = template(*arguments, **options)
    assert done.returncode == 0, done.stderr
    return {(item["kind"], item["metadata"]["name"]): item for item in yaml.safe_load_all(done.stdout)}


def pod_specs(found):
    kinds = ("Pod", "Deployment", "StatefulSet")
    return [item["spec"].get("template", item)["spec"] for (kind, _), item in found.items() if kind in kinds]


def admin_values(found):
    (container,) = found["Deployment", "ticketing-admin"]["spec"]["template"]["spec"]["containers"]
    return msgspec.json.decode(container["env"][0]["value"], type=Release)


@pytest.mark.parametrize("values", ["", EVERYTHING], ids=["defaults", "everything"])
def test_chart_is_valid_repeatable_and_restricted(values):
    lint = helm("lint", "--strict", CHART, "--set", f"image=ticketing:test,{values}")
    assert lint.returncode == 0, lint.stdout
    found = objects(values)
    assert found == objects(values)
    for (kind, _), item in found.items():
        assert kind != "Secret"
        if values and kind.startswith("ClusterRole"):  # By default, rights in one namespace must be enough.
            assert (item["metadata"]["name"], item["metadata"].get("namespace")) == (
                "shop:ticketing-node",
                None,
            )
        else:
            assert item["metadata"]["namespace"] == "shop"
        if not item["apiVersion"].startswith("monitoring."):
            kubernetes_validate.validate(item, "1.29", strict=True)
        if kind == "PodDisruptionBudget":
            assert item["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow"
        if kind in ("Pod", "Deployment", "StatefulSet"):
            pod = item["spec"].get("template", item)["spec"]
            metadata = item["spec"].get("template", item)["metadata"]
            labels, annotations = metadata["labels"], metadata["annotations"]
            assert annotations["kubectl.kubernetes.io/default-container"] == pod["containers"][0]["name"]
            assert ("team" in labels) == ("note" in annotations) == bool(values)
            assert pod["securityContext"]["runAsNonRoot"]
            assert ("serviceAccountName" in pod) == pod.get("automountServiceAccountToken", True)
            for container in (*pod.get("initContainers", ()), *pod["containers"]):
                assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
                assert {mount["name"] for mount in container["volumeMounts"]} <= {
                    "node",
                    *(volume["name"] for volume in pod["volumes"]),
                }
    assert all(rule["resourceNames"] for rule in found["Role", "ticketing-admin"]["rules"])
    assert all(
        rule["resourceNames"] and rule["verbs"] == ["get"]
        for rule in found["Role", "ticketing-node"]["rules"]
    )
    assert admin_values(found).host(1) == "ticketing-node-1.ticketing.shop.svc.cluster.local"


def test_templates_do_not_depend_on_the_cluster_or_the_time():
    text = "".join(path.read_text() for path in (CHART / "templates").iterdir())
    assert [
        name for name in ("lookup", "Capabilities", "IsInstall", "Revision", "{{ now") if name in text
    ] == []


def test_two_releases_share_no_name_and_no_selector():
    first, second = (objects(EVERYTHING, release) for release in ("ticketing", "other"))
    assert first.keys().isdisjoint(second)
    for (kind, _), item in second.items():
        if selector := item.get("spec", {}).get("podSelector" if kind == "NetworkPolicy" else "selector"):
            assert selector.get("matchLabels", selector)["app.kubernetes.io/instance"] == "other"


def test_nodes_restart_for_a_setting_but_not_for_a_resize_or_the_gateway():
    def pod(values):
        return objects(values)["StatefulSet", "ticketing-node"]["spec"]["template"]

    default = pod("")
    assert pod("nodes=5,gateway.enabled=true,monitoring.enabled=true,clientId=false") == default
    assert pod("settings.log.level=debug") != default


@pytest.mark.parametrize(
    ("values", "grace_s", "wait_s"),
    [
        ("", 640, 600),
        ("rolloutWaitSeconds=null", 640, 600),  # As after `--reuse-values` on a release of version 1.3.
        ("rolloutWaitSeconds=43200,settings.node.stop_wait_s=25", 43260, 43200),
    ],
)
def test_hook_reads_the_longest_wait_from_its_pod(monkeypatch, values, grace_s, wait_s):
    spec = objects(values)["StatefulSet", "ticketing-node"]["spec"]["template"]["spec"]
    monkeypatch.setattr(api, "get", lambda *_: {"metadata": {"uid": "1"}, "spec": spec})
    assert spec["terminationGracePeriodSeconds"] == grace_s
    assert Workload("shop", "ticketing").pod(1).spare_s == wait_s


@pytest.mark.parametrize(
    ("roots", "source"),
    [
        ("tls.roots.configMap=roots", ("configMap", "roots", "ca.crt")),
        ("tls.roots.secret=roots,tls.roots.key=bundle.pem", ("secret", "roots", "bundle.pem")),
    ],
)
def test_a_bundle_of_roots_replaces_the_ca_of_the_secret(roots, source):
    pods = pod_specs(objects(f"tls.existingSecret=own,{roots}"))
    nodes, admin = (volume for pod in pods for volume in pod["volumes"] if volume["name"] == "tls")
    assert nodes == admin
    files = {
        item["path"]: (kind, each["name"], item["key"])
        for entry in nodes["projected"]["sources"]
        for kind, each in entry.items()
        for item in each["items"]
    }
    assert files == {"ca.crt": source} | {name: ("secret", "own", name) for name in ("tls.crt", "tls.key")}


def test_the_admin_pod_learns_whether_clients_get_the_id():
    found = [admin_values(objects(values)).client_id for values in ("", "clientId=false", "clientId=null")]
    assert found == [True, False, False]


def test_the_reused_values_of_2_0_render_the_same_pods():
    own = "tls.existingSecret=own"
    assert pod_specs(objects(f"{own},tls.roots=null,openShift=null")) == pod_specs(objects(own))


def test_the_switch_for_openshift_works_in_an_umbrella_chart(tmp_path):
    """Helm ignores an umbrella chart's null, and restores the default."""
    shutil.copytree(CHART, tmp_path / "charts/ticketing")
    umbrella = {"apiVersion": "v2", "name": "shop", "version": "1.0.0"}
    (tmp_path / "Chart.yaml").write_text(json.dumps(umbrella))
    values = {"image": "any", "openShift": True, "gateway": {"enabled": True}}
    (tmp_path / "values.yaml").write_text(json.dumps({"ticketing": values}))
    keys = [set(pod["securityContext"]) for pod in pod_specs(objects(chart=tmp_path))]
    assert keys == [{"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}] * 4


def test_optional_objects_have_the_values():
    found = objects(f"{EVERYTHING},networkPolicy.clients=null")
    assert found["PrometheusRule", "ticketing"]["spec"] == yaml.safe_load(
        render("ticketing.rules.yml", job="ticketing", runbooks=RUNBOOKS)
    )
    monitor, release = found["ServiceMonitor", "ticketing"], admin_values(found)
    assert monitor["metadata"]["labels"]["release"] == "prometheus"
    address = monitor["spec"]["endpoints"][0]["relabelings"][0]["replacement"]
    assert address.replace("${1}", "ticketing-node-2") == f"{release.host(2)}:7225"
    # A rule without peers would admit everybody.
    assert [bool(rule["from"]) for rule in found["NetworkPolicy", "ticketing"]["spec"]["ingress"]] == [True]
    assert release.settings.tables == {"node": {"stop_wait_s": 5}, "limits": {"keys": 2_000_000}}


@pytest.mark.parametrize(
    ("values", "named"),
    [
        ("image=", "--set image=NAME"),
        ("nodes=4", "nodes"),
        ("rolloutWaitSeconds=119", "rolloutWaitSeconds"),
        ("rolloutWaitSeconds=10m", "rolloutWaitSeconds"),
        ("replicas=5", "replicas"),
        ("settings.log.levle=debug", "levle"),
        ("settings.node.stop_wait_s=601", "stop_wait_s"),
        ("tls.existingSecret=own,gateway.enabled=true", "gateway.tlsSecret"),
        ("gateway.enabled=true,gateway.tlsSecret=ticketing-gateway", "gateway.tlsSecret cannot be"),
        ("tls.existingSecret=ticketing-nodes", "tls.existingSecret cannot be"),
        ("tls.roots.configMap=roots", "set tls.existingSecret"),
        ("tls.existingSecret=own,tls.roots.configMap=a,tls.roots.secret=b", "remove one of the two"),
        ("tls.existingSecret=own,tls.roots.secret=ticketing-client", "tls.roots.secret cannot be"),
        ("credentials.existingSecret=ticketing-client", "credentials.existingSecret cannot be"),
        (f"fullnameOverride={'a' * 47}", "fullnameOverride"),
    ],
)
def test_bad_values_are_refused_by_name(values, named):
    done = template(values)
    assert done.returncode != 0
    assert named in done.stderr


def test_schema_allows_every_setting_that_the_chart_does_not_manage():
    tables = json.loads((CHART / "values.schema.json").read_text())["properties"]["settings"]["properties"]
    allowed = {f"{name}.{key}" for name, table in tables.items() for key in table["propertyNames"]["enum"]}
    known = {
        f"{table.name}.{key}"
        for table in msgspec.structs.fields(NodeFile)
        if table.name not in ("listen", "secrets", "tls")
        for key in table.type.__struct_fields__
    }
    managed = {"node.place", "node.state", "node.insecure", "cluster.nodes", "cluster.generation"}
    # Only `finish-upgrade` may change these two.
    assert allowed == known - managed - {"cluster.cluster_version", "cluster.cluster_id"}


def test_chart_agrees_with_deploy_kubernetes(tmp_path):
    """Only names differ, the pre-stop hook, and how a pod learns that its settings have changed."""

    def comparable(spec, labels):
        text = json.dumps(spec).replace(json.dumps(labels), '"LABELS"')
        return json.loads(text)

    plain, chart = manifests(init(tmp_path, pod_hosts(3, "ticketing.shop.svc"))), objects()
    hooked = chart["StatefulSet", "ticketing-node"]["spec"]["template"]["spec"]
    del hooked["serviceAccountName"], hooked["serviceAccount"], hooked["containers"][0]["lifecycle"]
    grace_s = hooked["containers"][0]["livenessProbe"].pop("terminationGracePeriodSeconds")
    hooked |= {"automountServiceAccountToken": False, "terminationGracePeriodSeconds": grace_s}
    specs = []
    for service, stateful_set in (
        (plain["Service"], plain["StatefulSet"]),
        (chart["Service", "ticketing"], chart["StatefulSet", "ticketing-node"]),
    ):
        labels, template = service["spec"]["selector"], stateful_set["spec"]["template"]
        assert template["metadata"].pop("labels") == labels
        template["metadata"]["annotations"].pop("checksum/settings", None)
        pod = template["spec"]
        (prepare,) = pod.pop("initContainers")
        pod["containers"][0].pop("imagePullPolicy", None)
        pod["volumes"][0]["secret"].pop("optional", None)
        (claim,) = stateful_set["spec"].pop("volumeClaimTemplates")
        parts = [
            service["spec"],
            stateful_set["spec"],
            claim["spec"],
            prepare["args"],
            prepare["volumeMounts"],
        ]
        specs.append(comparable(parts, labels))
    assert specs[0] == specs[1]


@pytest.mark.package
def test_packaged_chart_renders_like_its_source():
    source = objects(EVERYTHING)
    (archive,) = dist("chart").glob("ticketing-chart-*.tgz")
    assert objects(EVERYTHING, chart=archive) == source
