"""The `token` commands."""

import io
from pathlib import Path

import pytest

from tests.operate.credentials.hosts import INTERRUPTED, NODES
from ticketing.common.inputs.client_file import read_client_file
from ticketing.operate.config.credentials.secret_files import KINDS
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.edit import set_values
from ticketing.server.shell.fingerprints import fingerprint

NODE_1 = "--dir ticketing-cluster/node-1"


def outcomes(result):
    return [node["outcome"] for node in result["nodes"]]


@pytest.mark.parametrize("kind", KINDS)
def test_add_then_remove(hosts, kind):
    added = hosts.run(f"token add --kind {kind}")
    old, new = hosts.accepted(kind)
    assert (added["fingerprint"], added["changed"]) == (fingerprint(new), list(NODES))
    listed = hosts.run(f"token list --kind {kind} {NODE_1}")["tokens"]
    assert [(row["fingerprint"], row["used"]) for row in listed] == [
        (fingerprint(old), False),
        (fingerprint(new), True),
    ]
    hosts.refuses(f"token remove --old --kind {kind}", 2)  # Not confirmed.
    removed = hosts.run(f"token remove --old --yes --kind {kind}")
    assert (removed["fingerprints"], outcomes(removed)) == ([fingerprint(old)], ["reloaded"] * 3)
    assert hosts.accepted(kind) == (new,)
    hosts.refuses(f"token remove --old --yes --kind {kind}", 10)
    hosts.refuses(f"token remove {fingerprint(new)} --yes --kind {kind}", 2 if kind == "peer" else 1)


@pytest.mark.parametrize("kind", ["client", "admin"])
def test_remove_old_never_removes_the_new_token(hosts, kind):
    del hosts.running["node-3"]
    added = hosts.run(f"token add --kind {kind}")
    assert added[f"{kind}_config"] is None
    hosts.refuses(f"token remove --old --yes --kind {kind}", 9)
    use = f"token use {added['fingerprint'][:6]} --kind {kind}"
    hosts.refuses(use, 9)
    hosts.load("node-3")
    hosts.run(use)
    hosts.run(f"token remove --old --yes --kind {kind}")
    assert list(map(fingerprint, hosts.accepted(kind))) == [added["fingerprint"]]


@pytest.mark.parametrize("kind", KINDS)
def test_partly_added_token_blocks_removal_until_add_completes_it(hosts, kind):
    hosts.run(f"token add --kind {kind} {NODE_1}")
    old, new = hosts.running["node-1"].secrets[kind]
    if kind != "peer":
        set_values(hosts.root / f"{kind}.toml", {"token": new})
    for which in ("--old", fingerprint(old)):
        hosts.refuses(f"token remove {which} --yes --kind {kind}", 2)
    assert hosts.run(f"token add --kind {kind}")["changed"] == ["node-2", "node-3"]
    assert hosts.accepted(kind) == (old, new)


def test_peers_keep_a_common_secret(hosts):
    (old,) = hosts.accepted("peer")
    for name in NODES:
        hosts.run(f"token add --kind peer --dir ticketing-cluster/{name}")
    hosts.refuses(f"token remove {fingerprint(old)} --kind peer --yes", 2)
    hosts.refuses("token add --kind peer --out ticketing-cluster/copy", 2)


def test_peer_secret_stays_until_remote_nodes_have_the_new_one(make_hosts):
    hosts = make_hosts("manual")
    assert outcomes(hosts.run("token add --kind peer", 9)) == ["elsewhere"] * 3
    hosts.refuses("token remove --old --kind peer --yes", 9)


def test_each_reload_outcome_is_reported(hosts):
    hosts.reload_fails.add("node-2")
    del hosts.running["node-3"]
    assert outcomes(hosts.run("token add", 1)) == ["reloaded", "refused", "unreachable"]


def test_token_from_a_file(hosts):
    Path("token").write_text("short\n")
    hosts.refuses("token add --from token", 2)
    Path("token").write_text("\ufeffa-token-of-my-own-choice \r\n")
    hosts.refuses("token add --from token --out missing/copy", 2)
    hosts.run("token add --from token --out copy")
    assert hosts.token() == Path("copy").read_text().strip() == "a-token-of-my-own-choice"
    assert Path("copy").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("file", ["client.toml", "node-3/node.toml", "operations.json", ".journal.json"])
def test_damaged_file_is_found_before_any_change(hosts, file):
    (hosts.root / file).write_text("addrs = []\n")
    for command in ("token add", "token rotate"):
        hosts.refuses(command, 2)
        assert file in hosts.output


def test_usage_errors(hosts):
    for words in (
        "add --kind root",
        "use ab --kind peer",
        "remove",
        f"remove x{hosts.token()}",
        f"rotate {NODE_1}",
    ):
        hosts.refuses(f"token {words}", 2)


def test_interrupted_removal_is_completed_not_reverted(hosts):
    old = hosts.token()
    hosts.run("token add")
    hosts.run("token remove --old --yes", INTERRUPTED, kill_after=1)
    hosts.run("token add")
    assert old not in hosts.accepted()


def test_recovery_does_not_overwrite_a_manual_edit(hosts):
    hosts.run("token add", INTERRUPTED, kill_after=1)
    set_values(hosts.root / "node-3/node.toml", {"log.level": "debug"})
    hosts.refuses("token add", 2)


def test_commands_exclude_each_other(hosts):
    with ClusterDirectory(hosts.root).lock():
        for command in (f"token add {NODE_1}", "token rotate", "cert renew", "node replace --node 2 --yes"):
            hosts.refuses(command, 2)


@pytest.mark.parametrize("kind", ["client", "admin"])
def test_rotate_pauses_for_applications(make_hosts, kind):
    hosts, rotate = make_hosts("ssh"), f"token rotate --kind {kind}"
    old = hosts.token(kind)
    paused = hosts.run(rotate)
    assert (paused["state"], paused["file"]) == ("waiting", str(hosts.root / f"{kind}.toml"))
    assert hosts.run(rotate) == paused
    assert hosts.accepted(kind) == (old, hosts.token(kind))
    assert [hosts.run(f"{rotate} --finish")["state"] for _ in range(2)] == ["done", "idle"]
    assert hosts.accepted(kind) == (hosts.token(kind),)


@pytest.mark.parametrize(("answer", "state"), [("yes\n", "done"), ("\n", "waiting")])
def test_rotate_asks_in_a_terminal(hosts, monkeypatch, answer, state):
    terminal = io.StringIO(answer)
    terminal.isatty = lambda: True
    monkeypatch.setattr("sys.stdin", terminal)
    assert hosts.run("token rotate")["state"] == state


def test_rotate_checks_nodes_and_hosts_first(make_hosts):
    hosts = make_hosts("ssh")
    hosts.ssh_down.add("c.example")
    commands = ("token rotate", "cert rotate", "cert rotate --ca")
    for command in commands:
        hosts.refuses(command, 1)
    del hosts.running["node-3"]
    for command in commands:
        hosts.refuses(command, 9)


def test_rotate_without_ssh_resumes_after_each_copy(make_hosts):
    hosts = make_hosts("manual")
    hosts.run("token rotate", 9)
    hosts.copy_by_hand()
    assert hosts.run("token rotate --finish", 9)["state"] == "waiting"  # Nobody has seen the new file yet.
    hosts.run("token rotate --finish", 9)
    hosts.copy_by_hand()
    assert hosts.run("token rotate")["state"] == "done"


def test_rotate_keeps_other_tokens_and_uses_token_files(hosts):
    old = hosts.token()
    for name in NODES:
        (hosts.root / name / "tokens").write_text(f"{old}\nanother-application\n")
        set_values(
            hosts.root / name / "node.toml",
            {"secrets.client_tokens": [], "secrets.client_tokens_file": "tokens"},
        )
    (hosts.root / "token").write_text(f"{old} \n")
    set_values(hosts.root / "client.toml", {"token": "", "token_file": "token"})
    hosts.run("token rotate --yes")
    assert fingerprint("another-application") in hosts.output
    assert hosts.accepted() == ("another-application", read_client_file(hosts.root / "client.toml").token)


def test_every_step_that_changes_tokens_raises_the_revision(make_hosts):
    hosts = make_hosts("ssh")
    revisions = [0]
    for command in (
        "token rotate",
        "token rotate --finish",
        "token add --kind admin",
        "token add --name billing",
        "token update --name billing --max-held 1",
        "token rotate --name billing",
        "token rotate --name billing --finish",
        "token remove billing --yes",
    ):
        hosts.run(command)
        (revision,) = {node.settings.node.token_revision for node in ClusterDirectory(hosts.root).nodes()}
        assert revision > revisions[-1], command
        revisions.append(revision)


def test_a_standalone_node_has_no_peer_secret_to_rotate(make_hosts):
    hosts = make_hosts("ssh", nodes=1)
    hosts.refuses("token rotate --kind peer --yes", 2)
    assert "a standalone node has no peer secret" in " ".join(hosts.output.split())
