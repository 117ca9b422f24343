"""`ticketing deploy` refuses unusable input before it writes, and protects secrets and edits."""

import shutil

import pytest

from tests.deploy.generate import deploy, init, pod_hosts, refusal
from ticketing.operate.config.load import load_node

TARGETS = ("systemd", "compose", "kubernetes --image test", "monitoring")


@pytest.mark.parametrize("command", TARGETS)
def test_output_is_complete_repeatable_and_keeps_secrets_private(tmp_path, command):
    directory = init(tmp_path, pod_hosts())
    admin_token = load_node(directory / "node-1").settings.admin_token
    files = {path: path.read_text() for path in deploy(directory, *command.split()).iterdir()}
    again = [*command.split(), *(["--files-only"] if "kubernetes" in command else [])]  # No pod can confirm.
    assert files == {path: path.read_text() for path in deploy(directory, *again).iterdir()}
    for path, text in files.items():
        assert ">>" not in text
        assert admin_token not in text
        secret = path.name == "read-only-token" or "kind: Secret" in text
        assert (path.stat().st_mode & 0o077 == 0) is secret


def test_edited_file_is_replaced_only_with_force(tmp_path):
    directory = init(tmp_path, pod_hosts())
    rules = deploy(directory, "monitoring") / "ticketing.rules.yml"
    rules.write_text("edited")
    assert "--force" in refusal(directory, "monitoring")
    assert rules.read_text() == "edited"
    deploy(directory, "monitoring", "--force")
    assert rules.read_text() != "edited"


@pytest.mark.parametrize(
    ("hosts", "command"),
    [
        (("127.0.0.1",), "compose"),
        (("localhost",), "compose"),
        (("a", "b", "c"), "kubernetes --image test"),
        (pod_hosts()[::-1], "kubernetes --image test"),
        ((*pod_hosts(2), "node-3.ticketing.other.svc.cluster.local"), "kubernetes --image test"),
        (("a",), "systemd --program ticketing"),
        (("a",), "systemd --program /home/me/bin/ticketing"),
        (("a",), 'monitoring --job a"b'),
        (("a",), "monitoring --out /dev/null/out"),
    ],
)
def test_unusable_hosts_and_options_are_refused(tmp_path, hosts, command):
    directory = init(tmp_path, hosts)
    assert "error: " in refusal(directory, *command.split())
    assert not (directory / "deploy").exists()


def test_missing_cluster_or_node_is_named(tmp_path):
    assert "nowhere" in refusal(tmp_path / "nowhere", "systemd")
    directory = init(tmp_path, pod_hosts())
    shutil.rmtree(directory / "node-2")
    assert "node-2" in refusal(directory, "systemd")
