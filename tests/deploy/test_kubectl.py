"""Operator commands with TICKETING_KUBECTL, against a script in place of kubectl."""

import base64
import json
import shutil
import sys
import tomllib

import pytest
import yaml

from tests.deploy.generate import init, manifests, pod_hosts
from tests.support.cluster import as_if_upgraded
from tests.support.fake_admin import node_status
from ticketing.cli.main import main
from ticketing.operate.api_client import port_forward
from ticketing.operate.api_client.client import AdminAccess, fetch_status
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.config.credentials.revisions import credentials_of
from ticketing.operate.config.credentials.standing import View
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.identity import id_in
from ticketing.operate.config.load import load_node
from ticketing.operate.credentials import survey
from ticketing.operate.credentials.delivery import delivery_for
from ticketing.operate.deploy.kubernetes import kubectl as publisher
from ticketing.operate.diagnostics import checks
from ticketing.protocol.reports.models import NodeStatus, parse
from ticketing.protocol.reports.platforms import Pod

HOST = "node-2.locks.shop.svc"


@pytest.fixture
def kubectl(tmp_path, monkeypatch):
    """Return a function that installs a script, and returns the file in which it logs its arguments."""
    monkeypatch.setattr(port_forward, "_forwards", {})
    monkeypatch.setattr(publisher, "KUBELET_DELAY_S", 0)

    def install(script):
        (tmp_path / "kubectl").write_text(f'echo "$@" >> {tmp_path}/calls\n{script}')
        monkeypatch.setenv(port_forward.KUBECTL, f"sh {tmp_path}/kubectl --context test")
        return tmp_path / "calls"

    yield install
    port_forward.stop_forwards()


def test_a_forward_is_reused_until_its_process_ends(kubectl):
    calls = kubectl('echo "Forwarding from 127.0.0.1:40000 -> 7225"; exec sleep 60')
    assert [port_forward.is_forwarded(host) for host in (HOST, "b.example")] == [True, False]
    assert [port_forward.forwarded_port(HOST, 7225) for _ in range(2)] == [40000, 40000]
    command = "--context test --namespace shop port-forward --address 127.0.0.1 pod/node-2 :7225\n"
    assert calls.read_text() == command
    port_forward._forwards[Pod("node-2", "locks", "shop"), 7225].stop()
    port_forward.forwarded_port(HOST, 7225)
    assert calls.read_text() == command * 2


def test_a_request_reports_why_kubectl_failed(kubectl):
    kubectl("echo 'pods are forbidden' >&2; exit 1")
    with pytest.raises(AdminError, match="kubectl port-forward failed: pods are forbidden"):
        fetch_status(AdminAccess((), "token"), f"{HOST}:7225")


@pytest.fixture
def calls(kubectl, tmp_path):
    """Install a kubectl whose Secret is `live.json`, and which applies to the file `applied`."""
    parse = "import json, sys, yaml; print(*map(json.dumps, yaml.safe_load_all(sys.stdin)))"
    (tmp_path / "live.json").touch()
    return kubectl(
        f"cd {tmp_path}; case $5 in get) cat live.json ;; apply) cat > applied ;;"
        f" create) {sys.executable} -c '{parse}' < $7 ;; esac"
    )


def test_publishing_overwrites_only_what_this_directory_has_written(kubectl, calls, tmp_path):
    directory = init(tmp_path, pod_hosts())

    def publish():
        return delivery_for(ClusterDirectory(directory)).publish()

    assert not publish()
    installed = manifests(directory)["ticketing-nodes"]
    assert not publish()

    (tmp_path / "live.json").write_text(json.dumps(installed))
    file = directory / "deploy/kubernetes/secrets.yaml"
    before = file.read_text()
    # A formatter changes the lines, but not the data.
    file.write_text(yaml.safe_dump_all(reversed(list(yaml.safe_load_all(before))), indent=4))
    set_values(directory / "node-1/node.toml", {"secrets.client_tokens": ["another"]})
    assert publish()
    assert before != file.read_text() == (tmp_path / "applied").read_text()

    # The Secret now differs from both the directory and its file, as if another copy had changed it.
    with pytest.raises(AdminError, match="was not updated") as refusal:
        publish()
    assert (
        "`ticketing deploy kubernetes --image ticketing:test --force`"
        f" and `sh {tmp_path}/kubectl --context test apply -f {file.parent}`"
    ) in str(refusal.value.hint)
    verbs = [line.split()[4] for line in calls.read_text().splitlines()]
    assert verbs == ["get", "get", "create", "apply", "annotate", "get", "create"]
    kubectl("echo refused >&2; exit 1")
    with pytest.raises(AdminError, match="kubectl get failed: refused"):
        publish()


def test_publishing_refuses_the_secret_of_another_cluster(calls, tmp_path):
    (tmp_path / "other").mkdir()
    directory, other = (init(parent, pod_hosts()) for parent in (tmp_path, tmp_path / "other"))
    (tmp_path / "live.json").write_text(json.dumps(manifests(other)["ticketing-nodes"]))
    shutil.copytree(
        other / "deploy", directory / "deploy"
    )  # The file then seems to have written that Secret.
    with pytest.raises(AdminError, match=f"belongs to cluster {id_in(other / 'admin.toml')}"):
        delivery_for(ClusterDirectory(directory)).publish()
    assert not (tmp_path / "applied").exists()


@pytest.mark.parametrize(
    ("variable", "answering", "error", "options", "code", "message"),
    [
        ("", 0, "unreachable", (), 9, "set TICKETING_KUBECTL=kubectl"),
        ("", 0, "unreachable", ("--out", "elsewhere"), 9, "pass --files-only"),
        ("kubectl", 0, "unreachable", (), 9, "the reason"),
        ("kubectl", 1, "unreachable", (), 9, "when the nodes answer"),
        ("kubectl", 0, "unauthorized", (), 9, survey.OUTDATED),
        ("kubectl", 0, "unauthorized", ("--files-only",), 0, "that can bring removed credentials back"),
        ("kubectl", 2, "unreachable", (), 0, ""),
        ("", 2, "unreachable", (), 0, ""),  # In a pod, the names resolve.
    ],
)
def test_manifests_are_written_again_only_after_a_check_or_with_files_only(
    tmp_path, monkeypatch, capsys, variable, answering, error, options, code, message
):
    def answer(node):
        if not installed:
            raise AdminError("unreachable", "no such name")
        if int(node.name[-1]) > answering:
            raise AdminError(error, "the reason")
        return parse(NodeStatus, node_status(int(node.name[-1]), process={"loaded": credentials_of(node)}))

    def deploy(image, *options):
        code = main(
            ["deploy", "kubernetes", "--image", image, "--force", "--config", str(directory), *options]
        )
        return code, " ".join(capsys.readouterr().err.split())

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(survey, "node_status", answer)
    directory, installed = init(tmp_path, pod_hosts()), False
    assert "credentials back" not in deploy("first")[1]
    installed = True
    monkeypatch.setenv(port_forward.KUBECTL, variable)
    found, errors = deploy("second", *options)
    assert (found, message in errors, "credentials back" in errors) == (code, True, bool(message)), errors
    assert any("second" in file.read_text() for file in tmp_path.rglob("ticketing.yaml")) == (code == 0)


@pytest.mark.parametrize(("changes", "code"), [({}, 0), ({"client_tokens": ["0" * 12]}, 9)])
def test_an_untouched_copy_is_checked_if_any_node_answers(tmp_path, monkeypatch, changes, code):
    def answer(node):
        if node.name != "node-1":
            raise AdminError("unreachable", "the reason")
        return parse(NodeStatus, node_status(1, process={"loaded": credentials_of(node) | changes}))

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(port_forward.KUBECTL, "")
    monkeypatch.setattr(survey, "node_status", answer)
    directory = init(tmp_path, pod_hosts())
    assert main(["deploy", "kubernetes", "--image", "any", "--config", str(directory)]) == code
    assert any(tmp_path.rglob("secrets.yaml")) == (code == 0)


@pytest.mark.parametrize(
    "use",
    ["deploy kubernetes --image any --out earlier", "token add --name shop", "config set limits.keys 500000"],
)
def test_a_used_directory_without_manifests_is_not_taken_for_a_new_one(
    tmp_path, monkeypatch, capsys, kubectl, use
):
    def run(command):
        return main([*command.split(), "--config", str(directory)])

    def unreachable(_node):
        raise AdminError("unreachable", "the reason")

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(survey, "node_status", unreachable)
    directory = init(tmp_path, pod_hosts())
    assert run(use) == 0
    assert run("deploy kubernetes --image any --out later") == 9
    assert "set TICKETING_KUBECTL=kubectl" in " ".join(capsys.readouterr().err.split())
    kubectl("echo Unauthorized >&2; exit 1")
    assert run("deploy kubernetes --image any --out later") != 0
    assert "Unauthorized" in capsys.readouterr().err
    kubectl("echo {}")  # The nodes' Secret exists.
    assert run("deploy kubernetes --image any --out later") == 9
    assert not (tmp_path / "later").exists()
    kubectl("")
    assert run("deploy kubernetes --image any --out later") == 0


def test_manifests_can_be_corrected_until_they_are_installed(tmp_path, monkeypatch, capsys, kubectl):
    def deploy(image):
        code = main(["deploy", "kubernetes", "--image", image, "--force", "--config", str(directory)])
        return code, " ".join(capsys.readouterr().err.split())

    def unreachable(_node):
        raise AdminError("unreachable", "the reason")

    monkeypatch.setattr(survey, "node_status", unreachable)
    directory = init(tmp_path, pod_hosts())
    kubectl("echo refused >&2; exit 1")
    code, errors = deploy("first")
    assert (code, "kubectl get failed: refused" in errors, "--files-only" in errors) == (9, True, True)
    kubectl("")
    assert [deploy(image)[0] for image in ("misspelt", "corrected")] == [0, 0]
    for script in ("echo {}", "exit 1"):  # The nodes' Secret exists, or nobody knows.
        kubectl(script)
        assert deploy("unchecked")[0] == 9
    monkeypatch.delenv(port_forward.KUBECTL)
    assert "not installed yet" in deploy("unchecked")[1]
    assert "corrected" in (directory / "deploy/kubernetes/ticketing.yaml").read_text()


def test_a_copy_from_before_finish_upgrade_cannot_take_the_id_away(tmp_path, monkeypatch, capsys):
    def deploy(folder):
        return main(["deploy", "kubernetes", "--image", "any", "--force", "--config", str(folder)])

    def answer(node):
        status = node_status(int(node.name[-1]), process={"loaded": credentials_of(node)})
        return parse(NodeStatus, status | {"cluster_id": id_in(directory / "admin.toml")})

    monkeypatch.setattr(survey, "node_status", answer)
    directory = init(tmp_path, pod_hosts())
    assert deploy(directory) == 0
    as_if_upgraded(old := shutil.copytree(directory, tmp_path / "old"), 2)
    assert (deploy(directory), deploy(old)) == (0, 9)
    assert "finish-upgrade" in capsys.readouterr().err


def test_only_the_client_file_gives_the_client_secret_an_id_and_no_pod_restarts_for_it(tmp_path):
    def ids(found):
        files = (
            base64.b64decode(found[name]["data"]["client.toml"])
            for name in ("ticketing-client", "ticketing-nodes")
        )
        return {tomllib.loads(text.decode()).get("cluster_id") for text in files}

    directory = init(tmp_path, pod_hosts())
    new = manifests(directory)
    assert ids(new) == {id_in(directory / "node-1/node.toml")}
    set_values(directory / "client.toml", {"cluster_id": None})
    assert ids(manifests(directory)) == {None}
    as_if_upgraded(directory, 2)
    assert manifests(directory)["StatefulSet"] == new["StatefulSet"]


def test_edits_by_hand_outdate_only_the_other_copies(tmp_path, monkeypatch):
    def deploy(directory):
        return main(["deploy", "kubernetes", "--image", "any", "--force", "--config", str(directory)])

    def apply():
        node = load_node(directory / "node-1/node.toml")
        views = [
            View(f"node-{n}", node.settings.node.token_revision, credentials_of(node)) for n in (1, 2, 3)
        ]
        monkeypatch.setattr(survey, "_ask_nodes", lambda found, _replies: found.views.extend(views))

    directory = init(tmp_path, pod_hosts())
    assert deploy(directory) == 0
    old = shutil.copytree(directory, tmp_path / "old")
    monkeypatch.setenv(port_forward.KUBECTL, "kubectl")
    for edit in ("first", "second"):
        apply()
        for file in directory.glob("node-*/node.toml"):
            set_values(file, {"secrets.client_tokens": [f"the-{edit}-token-0123456789abcdef"]})
        assert deploy(directory) == 0
    apply()
    assert deploy(old) == 9


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "succeeds"),
    [
        ("token update --name misspelt --max-held 5", False),
        ("token remove --old --yes", False),
        ("cert rotate", False),
        ("config push", False),
        ("resize --nodes 4", False),
        ("token export", True),
    ],
)
def test_only_a_command_that_succeeds_publishes(calls, tmp_path, command, succeeds):
    directory = init(tmp_path, pod_hosts())
    (tmp_path / "live.json").write_text(json.dumps(manifests(directory)["ticketing-nodes"]))
    set_values(directory / "node-1/node.toml", {"log.level": "debug"})
    assert (main([*command.split(), "--config", str(directory)]) == 0) == succeeds
    assert (tmp_path / "applied").exists() == succeeds


def test_doctor_looks_up_no_name_that_kubectl_reaches(kubectl):
    kubectl("exit 1")
    assert [finding.subject for finding in checks.names([f"{HOST}:7225", "localhost:7225"])] == ["localhost"]
