"""The `token` commands for named tokens, and the other commands that must preserve them."""

import itertools
from pathlib import Path

import pytest

from tests.operate.credentials.hosts import INTERRUPTED, NODES
from tests.support.cli_in_process import exported_secret
from ticketing.common.inputs.client_file import read_client_file
from ticketing.operate.config.credentials.secret_files import KINDS
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.load import load_node
from ticketing.operate.config.revision import without_revision
from ticketing.operate.diagnostics import checks
from ticketing.protocol.rights import Rights

ADD = "token add --name billing --prefix billing/ --max-held 5 --max-waiting 0"
RIGHTS = Rights("billing", (b"billing/",), 5, 0)


def assert_works(hosts, secret=None, rights=RIGHTS):
    secret = secret or exported_secret(hosts.root, "billing")
    assert [process.named.get(secret) for process in hosts.running.values()] == [rights] * 3


@pytest.mark.parametrize("mode", ["local", "ssh"])
def test_add_list_update_and_remove(make_hosts, mode):
    hosts = make_hosts(mode)
    before = hosts.files()
    added = hosts.run(ADD)
    assert added["changed"] == list(NODES)
    assert_works(hosts)
    after = {path: without_revision(data) for path, data in hosts.files().items()}
    assert before.items() <= after.items()
    assert {path.stat().st_mode & 0o777 for path in hosts.files().keys() - before} == {0o600}
    assert hosts.run(ADD) == added | {"changed": []}
    hosts.run("token update --name billing --max-held none --dir ticketing-cluster/node-1")
    assert_works(hosts, rights=RIGHTS._replace(max_held=None))
    (row,) = hosts.run("token list")["named"]
    assert (row["prefixes"], row["max_held"], row["max_waiting"]) == (["billing/"], None, 0)
    secret = exported_secret(hosts.root, "billing")
    hosts.run("token remove billing --yes")
    assert_works(hosts, secret, None)
    assert not any(secret.encode() in content for content in hosts.files().values())


def test_mistakes_change_nothing(hosts):
    added = hosts.run(f"{ADD} --out limited")
    hosts.run("token add --name db")
    Path("full").write_text(hosts.token())
    Path("comment").write_text("#a-secret-that-reads-as-a-comment\n")
    for command in (
        *(
            f"add {flag}"
            for flag in ("--prefix a/", "--max-waiting 0", "--read-only", "--name=", "--name ../x")
        ),
        *(f"add --name x {flag}" for flag in ("--prefix=", "--max-held 0", "--kind admin", "--kind peer")),
        *(f"add --from limited --kind {kind}" for kind in KINDS),
        "add --name x --read-only --prefix a/",
        "add --name x --from limited",
        "add --name x --from full",
        "add --name x --from comment",
        *(f"add --from comment --kind {kind}" for kind in KINDS),
        "add --name billing",
        f"use {added['fingerprint']}",
        "update --name billing",
        "rotate --name= --yes",
        "rotate --name typo --finish",
        "remove billing",
        "remove db --yes",
        "remove typo --disconnect --yes",
        "remove --name= --disconnect --yes",
    ):
        hosts.refuses(f"token {command}", 2)


def test_named_tokens_need_one_with_full_rights(hosts):
    hosts.run(ADD)
    for name in NODES:
        set_values(hosts.root / name / "node.toml", {"secrets.client_tokens": []})
    hosts.run("config check ticketing-cluster", 2)
    assert "would admit any client" in hosts.output
    for name in NODES:
        (hosts.root / name / "node.tokens.toml").unlink()
    hosts.refuses(f"{ADD} --files-only", 2)


def test_client_file_with_a_limited_token_is_not_switched_to_a_full_one(hosts):
    hosts.run(ADD)
    set_values(hosts.root / "client.toml", {"token": exported_secret(hosts.root, "billing")})
    hosts.refuses("token rotate --yes", 2)
    hosts.run("token add")
    assert_works(hosts, hosts.token())


def test_dead_host_does_not_delay_a_revocation(make_hosts):
    hosts = make_hosts("ssh", tls=False)
    hosts.run(ADD)
    hosts.ssh_down.add("a.example")
    hosts.run("token remove billing --disconnect --yes", 9)
    assert [name for name, process in hosts.running.items() if process.named] == ["node-1"]
    hosts.ssh_down.clear()
    hosts.run("token remove --disconnect --yes")
    assert not hosts.running["node-1"].named


def test_push_revokes_the_tokens_of_a_deleted_file(make_hosts):
    hosts = make_hosts("ssh", tls=False)
    hosts.run(ADD)
    for name in NODES:
        (hosts.root / name / "node.tokens.toml").unlink()
    hosts.run("config push")
    assert_works(hosts, rights=None)


def test_rotation_exports_only_a_loaded_secret_and_can_be_cancelled(make_hosts):
    hosts = make_hosts("manual", tls=False)
    hosts.run(ADD, 9)
    hosts.copy_by_hand()
    old = exported_secret(hosts.root, "billing")
    hosts.run("token rotate --name billing", 9)
    hosts.run("token export")
    assert_works(hosts)
    hosts.copy_by_hand()
    paused = hosts.run("token rotate --name billing --finish", 9)
    assert paused["state"] == "waiting"
    assert exported_secret(hosts.root, "billing") != old
    (finding,) = checks.unfinished_operations(hosts.root)
    assert "token rotate --name billing" in str(finding.remedy)
    hosts.run(f"token remove {paused['fingerprint']} --yes --files-only")
    assert exported_secret(hosts.root, "billing") == old
    assert hosts.run("token rotate --name billing --finish")["state"] == "idle"


@pytest.mark.slow
def test_rotation_survives_an_interruption_at_every_step(hosts):
    hosts.run(ADD)
    hosts.on_effect = lambda: assert_works(hosts)
    for effects in itertools.count():
        old = exported_secret(hosts.root, "billing")
        hosts.run("token rotate --name billing --yes", None, kill_after=effects)
        if hosts.code != INTERRUPTED:
            break
        hosts.run("token rotate --name billing --yes")
        assert_works(hosts, old, None)
    assert (hosts.code, effects > 10) == (0, True)


@pytest.mark.slow
def test_other_rotations_and_replacement_keep_named_tokens(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run(ADD)
    hosts.on_effect = lambda: assert_works(hosts)
    exported = hosts.root / "tokens/billing"
    for command in (
        *(f"token rotate --kind {kind} --yes" for kind in KINDS),
        "cert rotate --ca",
        "cert rotate --ca --finish",
    ):
        hosts.run(command)
        assert (exported / "ca.pem").read_bytes() == (hosts.root / "ca/ca.pem").read_bytes()
    before = (exported / "client.toml").read_text()
    hosts.run("node replace --node 2 --yes --host d.example --no-wait")
    hosts.refuses("token rotate --name billing", 9)
    hosts.run("node replace --node 2 --yes")
    assert_works(hosts)
    node = load_node(hosts.root / "node-2")
    assert "d.example:5225" in read_client_file(exported / "client.toml").addrs
    (exported / "client.toml").write_text(before)
    assert [finding.subject for finding in checks.exports(hosts.root, node)] == ["billing"]
    hosts.run("token export")
    assert not list(checks.exports(hosts.root, node))
