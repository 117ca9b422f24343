"""The manifests of `deploy kubernetes`: schema, safety rules, and the script that prepares a volume."""

import base64
import os
import subprocess

import pytest
import yaml
from msgspec.structs import replace
lazy import kubernetes_validate

from tests.deploy.generate import deploy, init, manifests, pod_hosts
from ticketing.common.units import SECOND
from ticketing.operate.config.credentials.revisions import record_revision
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.load import load_node
from ticketing.operate.config.models import NamedToken
from ticketing.operate.credentials.named import store
from ticketing.operate.deploy.files import render
from ticketing.protocol.rights import Rights
from ticketing.server.node.state.initial import permit_is_fresh
from ticketing.server.shell.state_dir import read_state


@pytest.mark.framework
@pytest.mark.parametrize(("count", "version"), [(1, "1.31"), (3, "1.29"), (5, "1.31")])
def test_objects_match_the_schema_and_the_cluster(tmp_path, count, version):
    directory = init(tmp_path, pod_hosts(count, "locks.shop.svc"))
    billing = NamedToken(name="billing", kind="client", prefixes=("b/",), max_held=5, secrets=("s" * 16,))
    store(ClusterDirectory(directory), billing)
    record_revision(ClusterDirectory(directory))
    scraper = (deploy(directory, "monitoring") / "read-only-token").read_text()
    objects = manifests(directory)
    for item in objects.values():
        kubernetes_validate.validate(item, version, strict=True)
        assert item["metadata"]["namespace"] == "shop"
    spec = objects["StatefulSet"]["spec"]
    assert (spec["replicas"], spec["serviceName"], spec["ordinals"]) == (count, "locks", {"start": 1})
    assert set(objects["locks-client"]["data"]) == {"client.toml", "client.ca.pem"}
    for name, content in objects["locks-nodes"]["data"].items():
        (tmp_path / name).write_bytes(base64.b64decode(content))
        assert base64.b64decode(content) != (directory / "ca/ca.key").read_bytes()
    mounted, original = (
        load_node(path).settings for path in (tmp_path / "node-1.toml", directory / "node-1")
    )
    assert mounted.node == replace(original.node, stop_wait_ns=5 * SECOND)
    assert mounted.admin_tokens == original.admin_tokens
    assert mounted.node.token_revision > 0
    assert mounted.node.named_tokens == (("s" * 16, Rights("billing", (b"b/",), 5)),)
    assert mounted.read_only_tokens == ((scraper, Rights("prometheus")),)


def test_kubernetes_cannot_cost_the_cluster_its_majority(tmp_path):
    objects = manifests(init(tmp_path, pod_hosts()))
    spec, service, budget = (
        objects[kind]["spec"] for kind in ("StatefulSet", "Service", "PodDisruptionBudget")
    )
    pod, labels = spec["template"]["spec"], spec["template"]["metadata"]["labels"]
    (container,) = pod["containers"]
    assert (spec["updateStrategy"]["type"], spec["podManagementPolicy"]) == ("RollingUpdate", "Parallel")
    assert budget == {
        "minAvailable": 2,
        "unhealthyPodEvictionPolicy": "AlwaysAllow",
        "selector": {"matchLabels": labels},
    }
    assert (service["clusterIP"], service["publishNotReadyAddresses"], service["selector"]) == (
        "None",
        True,
        labels,
    )
    assert pod["terminationGracePeriodSeconds"] == 40
    (rule,) = pod["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert rule == {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": labels}}
    liveness = container["livenessProbe"]
    assert liveness["httpGet"]["path"] == "/livez"
    assert liveness["periodSeconds"] * liveness["failureThreshold"] >= 30
    assert container["readinessProbe"]["httpGet"]["path"] == "/readyz?voter=true"
    assert "cpu" not in container["resources"]["limits"]


def test_volume_fits_xfs_and_keeps_the_size_of_an_installed_manifest(tmp_path):
    directory = init(tmp_path, pod_hosts())

    def size(*options):
        out = deploy(
            directory, "kubernetes", "--image", "ticketing:test", "--force", "--files-only", *options
        )
        *_, stateful_set = yaml.safe_load_all((out / "ticketing.yaml").read_text())
        return stateful_set["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"]

    assert [size(), size("--storage", "64Mi"), size()] == ["1Gi", "64Mi", "64Mi"]


@pytest.mark.slow
def test_only_a_setting_that_needs_a_restart_changes_the_pod_template(tmp_path):
    directory = init(tmp_path, pod_hosts())

    def template(node, values):
        set_values(directory / node / "node.toml", values)
        return manifests(directory)["StatefulSet"]["spec"]["template"]

    first = template("node-1", {})
    assert first == manifests(init(tmp_path / "larger", pod_hosts(5)))["StatefulSet"]["spec"]["template"]
    assert (
        template("node-1", {"secrets.client_tokens": ["another"], "node.refuse_legacy_clients": True})
        == first
    )
    second = template("node-2", {"log.level": "debug"})
    third = template("node-3", {"log.level": "debug"})
    assert first != second != third != first
    for node in ("node-1", "node-2", "node-3"):
        last = template(node, {"node.stop_wait_s": 25})
    assert last["spec"]["terminationGracePeriodSeconds"] == 60


def test_rollout_script_waits_for_the_stateful_set_and_passes_on_a_failure(tmp_path):
    out = deploy(init(tmp_path, pod_hosts()), "kubernetes", "--image", "ticketing:test")
    (tmp_path / "kubectl").write_text('#!/bin/sh\necho "$@"\nexit 1\n')
    (tmp_path / "kubectl").chmod(0o755)
    env = {"PATH": f"{tmp_path}:{os.defpath}", "TIMEOUT": "10"}
    done = subprocess.run(
        [out / "rollout.sh", "--context", "a"], env=env, capture_output=True, text=True, check=False
    )
    assert done.stdout == "--namespace default --context a rollout status statefulset/node --timeout 31s\n"
    assert done.returncode == 1


class Volume:
    """The volumes of pod 2, on which the init container's script runs."""

    def __init__(self, parent):
        self.secret, self.node = parent / "secret", parent / "node"
        self.state = self.node / "state"
        self.secret.mkdir()
        self.node.mkdir()
        for name, content in manifests(init(parent, pod_hosts()))["ticketing-nodes"]["data"].items():
            (self.secret / name).write_bytes(base64.b64decode(content))

    def files(self):
        return [path.name for path in self.state.iterdir()]

    def prepare(self, **env):
        """Return whether the script has finished. It exits where it would wait."""
        script = render("prepare-volume.sh").replace("/etc/ticketing", str(self.secret))
        script = "sleep() { exit 75; }\n" + script.replace("cd /node", f"cd {self.node}")
        env |= {"ORDINAL": "2", "PATH": os.defpath}
        status = subprocess.run(["sh", "-ec", script], env=env, check=False, timeout=30).returncode
        assert status in (0, 75)
        return status == 0


def test_a_stored_permit_never_skips_the_wait_and_never_reaches_a_used_volume(tmp_path):
    volume = Volume(tmp_path)
    original = read_state(tmp_path / "ticketing-cluster/node-2/state")
    assert volume.prepare()
    installed = read_state(volume.state)
    assert installed.permit == original.permit
    assert not permit_is_fresh(installed.permit_made_ms, original.permit_made_ms)
    (volume.state / "permit.json").rename(volume.state / "record.json")
    assert volume.prepare()
    assert volume.files() == ["record.json"]


def test_a_volume_is_emptied_only_for_another_installation_of_its_node(tmp_path):
    volume = Volume(tmp_path)
    # Version 1.0.0 did not note the generation.
    volume.state.mkdir()
    (volume.state / "record.json").touch()
    # The second one is from an outdated Secret.
    for generation in ("7", "6", "7"):
        (volume.secret / "node-2.generation").write_text(generation)
        assert volume.prepare()
        assert volume.files() == ["record.json"]
    (volume.secret / "node-2.generation").write_text("8")
    (volume.secret / "node-2.permit.json").rename(volume.secret / "node-2.replace.json")
    assert volume.prepare()
    assert volume.files() == ["replace.json"]
    # The replacement is cancelled.
    (volume.state / "record.json").touch()
    (volume.secret / "node-2.generation").write_text("7")
    (volume.secret / "node-2.replace.json").unlink()
    assert volume.prepare()
    assert volume.files() == []


def test_a_new_pod_does_not_modify_the_directories_of_a_used_volume(tmp_path):
    """The node's seal tells a relabel from a move by these times."""
    volume = Volume(tmp_path)
    assert volume.prepare(POD_UID="1")
    (volume.state / "record.json").touch()
    for folder in (volume.node, volume.state):
        os.utime(folder, (1, 1))
    assert volume.prepare(POD_UID="2")
    assert [folder.stat().st_mtime for folder in (volume.node, volume.state)] == [1, 1]


def test_a_new_pod_waits_for_its_files_and_settings_but_a_restarted_one_does_not(tmp_path):
    volume = Volume(tmp_path)
    assert not volume.prepare(SETTINGS="a", POD_UID="1")
    (volume.secret / "settings").write_text("a")
    assert volume.prepare(SETTINGS="a", POD_UID="1")
    (volume.secret / "settings").write_text("b")
    assert volume.prepare(SETTINGS="a", POD_UID="1")
    assert not volume.prepare(SETTINGS="a", POD_UID="2")
    (volume.secret / "node-2.toml").unlink()
    assert not volume.prepare(SETTINGS="b", POD_UID="2")
