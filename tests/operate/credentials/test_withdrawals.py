"""A command that takes a credential or a right away exits with 0 only when every node has confirmed it."""

import json
import re
import shutil
from itertools import count
from unittest import mock

import pytest

from tests.operate.credentials.hosts import INTERRUPTED, NODES
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.revision import read_revision, with_revision
from ticketing.operate.credentials import reload, rollout
from ticketing.operate.deploy.kubernetes import CHART_VALUES
from ticketing.operate.remote import ssh

pytestmark = pytest.mark.slow

ALL_HOSTS = {"a.example", "b.example", "c.example"}
ADD, REVOKE = "token add --name leaked", "token remove leaked --yes"
WITHDRAWALS = {
    REVOKE: [ADD],
    "token remove --name leaked --disconnect --yes": [ADD],
    "token remove {old} --yes": ["token add"],
    "token remove --old --yes": ["token add"],
    "token remove --old --kind admin --yes": ["token add --kind admin"],
    "token remove --old --kind peer --yes": ["token add --kind peer"],
    "token update --name leaked --prefix a/": [ADD],
    "cert remove-ca --yes": ["cert add-ca", "cert use-ca --yes"],
}
"""Each command, and those that prepare it."""


def prepared(make_hosts, mode, command):
    """Return a cluster whose nodes run with the credential, the command, and what the nodes accept."""
    hosts = make_hosts("ssh" if mode == "manual" else mode)
    old = hosts.newest().fingerprints["client_tokens"][0]
    for line in WITHDRAWALS[command]:
        hosts.run(line)
    if mode == "manual":
        admin = hosts.root / "admin.toml"
        admin.write_text(re.sub(r"(?m)^ssh = .*\n", "", admin.read_text()))
    return hosts, command.format(old=old), accepted(hosts.newest())


def accepted(process):
    return {each for kind, values in process.fingerprints.items() if kind != "certificate" for each in values}


def keeping(hosts, before):
    """Return the running nodes that accept all that they did before."""
    return [name for name, process in hosts.running.items() if accepted(process) >= before]


@pytest.mark.parametrize("mode", ["local", "ssh"])
@pytest.mark.parametrize("command", WITHDRAWALS)
def test_withdrawal_reaches_every_node(make_hosts, mode, command):
    hosts, command, before = prepared(make_hosts, mode, command)
    hosts.run(command)
    assert keeping(hosts, before) == []


@pytest.mark.parametrize(("mode", "down"), [("local", NODES[:1]), ("ssh", NODES[:1]), ("ssh", NODES)])
@pytest.mark.parametrize("command", WITHDRAWALS)
def test_with_nodes_down_it_delivers_what_it_can_and_a_repeat_finishes(make_hosts, mode, down, command):
    hosts, command, before = prepared(make_hosts, mode, command)
    for name in down:
        del hosts.running[name]
        hosts.ssh_down.add(hosts.directories[name].parent.name)
    for _ in range(2):
        hosts.run(command, 9)
        assert "node-1 has not confirmed the change" in hosts.output
        assert keeping(hosts, before) == []
    hosts.ssh_down.clear()
    for name in down:
        hosts.load(name)
    hosts.run(command)
    assert keeping(hosts, before) == []
    if "update" not in command:
        hosts.refuses(command, 10 if "--old" in command or "cert" in command else 2)


@pytest.mark.parametrize(
    ("mode", "change"),
    [
        ("local", "node replace --node 2 --yes"),
        ("ssh", "node replace --node 2 --host b.example --yes"),
        ("ssh", "node replace --node 2 --host d.example --yes"),
        ("ssh", "resize --nodes 5 --host d.example,e.example --yes"),
    ],
)
@pytest.mark.parametrize("command", [each for each in WITHDRAWALS if not re.search("peer|cert", each)])
def test_unfinished_change_of_nodes_does_not_delay_a_token(make_hosts, mode, change, command):
    hosts, command, before = prepared(make_hosts, mode, command)
    if "b.example" in change:  # The host has lost its disk.
        del hosts.running["node-2"]
        shutil.rmtree(hosts.directories.pop("node-2"))
    hosts.run(f"{change} --no-wait")
    hosts.run(command, 9)
    assert "is unfinished, so a new node may have the old files" in hosts.output
    assert keeping(hosts, before) == []
    assert hosts.run(change)["state"] == "done"
    assert keeping(hosts, before) == []
    hosts.run(command)


@pytest.mark.parametrize("command", WITHDRAWALS)
def test_without_ssh_it_fails_until_the_hosts_have_the_files(make_hosts, command):
    hosts, command, before = prepared(make_hosts, "manual", command)
    for _ in range(2 if "peer" in command else 1):  # The nodes first have to present the new peer secret.
        hosts.run(command, 9)
        assert keeping(hosts, before) == list(NODES)
        hosts.copy_by_hand()
    hosts.run(command)
    assert keeping(hosts, before) == []


@pytest.mark.parametrize("command", [each for each in WITHDRAWALS if "--disconnect" not in each])
def test_files_only_edits_and_claims_no_effect(make_hosts, command):
    hosts, command, before = prepared(make_hosts, "ssh", command)
    assert hosts.run(f"{command} --files-only")["nodes"] == []
    assert "changed only the local files" in hosts.output
    for name in NODES:
        hosts.load(name)
    assert keeping(hosts, before) == list(NODES)
    hosts.copy_by_hand()
    assert keeping(hosts, before) == []


def test_only_a_removal_asks_the_nodes_to_disconnect(hosts, monkeypatch):
    """The nodes audit that request, even if it closes nothing."""
    monkeypatch.setattr(rollout, "call_node", call := mock.Mock(wraps=rollout.call_node))
    hosts.run(ADD)
    hosts.run("token update --name leaked --prefix a/")
    assert not call.called
    hosts.run(REVOKE)
    assert [each.args[2] for each in call.call_args_list] == ["/v1/disconnect"] * len(NODES)


def test_removal_from_one_nodes_files_fails_while_another_accepts_the_token(hosts):
    hosts.run("token add")
    for name, code in zip(NODES, (9, 9, 0), strict=True):
        hosts.run(f"token remove --old --yes --dir ticketing-cluster/{name}", code)


def test_removal_that_1_10_left_unfinished_is_finished(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run(ADD)
    (removed,) = hosts.run(f"{REVOKE} --files-only")["fingerprints"]
    for file in hosts.root.glob("node-*/node.toml"):
        revision, digest = read_revision(text := file.read_text())
        file.write_text(with_revision(text, revision, digest[:12]))
    note = {"kind": "client", "fingerprints": [removed], "logins": [removed], "name": "leaked", "whole": True}
    record = {"removals": [note], "revisions": ClusterDirectory(hosts.root).token_changes.revisions}
    (hosts.root / "token-changes.json").write_text(json.dumps(record))
    hosts.run("token list")
    assert "is unfinished" in hosts.output
    assert hosts.run(REVOKE)["fingerprints"] == [removed]
    assert not any(each.named for each in hosts.running.values())
    assert ClusterDirectory(hosts.root).token_changes.removals == []


@pytest.mark.parametrize(
    ("begun", "finish"),
    [
        ("token rotate --name leaked", "token rotate --finish"),
        ("token rotate", "token rotate --kind admin --finish"),
        ("cert rotate --ca", "cert rotate --finish"),
    ],
)
def test_finish_of_the_wrong_rotation_fails(hosts, begun, finish):
    hosts.run(ADD)
    hosts.run(begun)
    hosts.refuses(finish, 10)
    assert f"`ticketing {begun}" in hosts.output
    hosts.run(f"{begun} --finish")
    assert hosts.run(finish)["state"] == "idle"


def test_tokens_are_added_before_the_hosts_exist(make_hosts):
    hosts = make_hosts("ssh")
    hosts.running, hosts.ssh_down = {}, ALL_HOSTS
    for command in (ADD, "token add", "cert renew"):
        hosts.run(command)
    hosts.ssh_down = set()
    hosts.run("config push")


def test_dead_host_is_served_last(make_hosts, monkeypatch):
    hosts, asked = make_hosts("ssh"), []
    hosts.run(ADD)

    def inspect(target, *arguments):
        asked.append(target.destination.removeprefix("root@")[0])
        return hosts._inspect(target, *arguments)

    monkeypatch.setattr(ssh, "inspect", inspect)
    del hosts.running["node-1"]
    hosts.ssh_down.add("a.example")
    hosts.run(REVOKE, 9)
    assert asked == ["b", "c", "a"]


def test_hosts_get_the_files_although_no_admin_port_can_be_reached(make_hosts, monkeypatch):
    hosts = make_hosts("ssh")
    hosts.run(ADD)
    monkeypatch.setattr(reload, "call", mock.Mock(side_effect=AdminError("unreachable", "filtered")))
    hosts.run(REVOKE, 9)
    assert not any("leaked" in file.read_text() for file in hosts.remote.rglob("node.tokens.toml"))


def test_finished_removal_succeeds_although_the_secret_cannot_be_stored_again(hosts, monkeypatch):
    hosts.run(ADD)
    publish = mock.Mock(side_effect=[True, AdminError("kubernetes", "cannot reach the Kubernetes API")])
    monkeypatch.setenv(CHART_VALUES, "{}")
    monkeypatch.setattr("ticketing.operate.deploy.kubernetes.store.publish", publish)
    hosts.refuses(f"{REVOKE} --files-only", 2)
    assert list(hosts.run(REVOKE))[:4] == ["kind", "name", "fingerprints", "changed"]
    assert "cannot reach the Kubernetes API" in hosts.output
    assert not hosts.newest().named


def test_removal_can_be_interrupted_at_every_step(make_hosts):
    hosts = make_hosts("ssh")
    for step in count():
        hosts.run(ADD)
        hosts.run(REVOKE, None, kill_after=step)
        if hosts.code != INTERRUPTED:
            break
        hosts.run(REVOKE, None)
        assert not any(each.named for each in hosts.running.values()), step
    assert step > len(NODES)
