"""What `config push` decides. tests/processes/procedures/test_ssh.py tests the transport against a real sshd."""

import shutil

import pytest

from tests.operate.credentials.hosts import NODES
from tests.support.tls_files import write_tls_files
from ticketing.operate.config.edit import set_values
from ticketing.server.shell.state_dir import StateLock


@pytest.fixture
def hosts(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run("config push")
    return hosts


def test_dry_run_lists_what_a_push_sends(hosts):
    hosts.run("cert renew --node 2 --files-only")
    before = hosts.files()
    planned = [row["changed"] for row in hosts.run("config push --dry-run")["nodes"]]
    assert planned == [[], ["tls/node.pem", "tls/node.key"], []]
    assert hosts.files() == before
    assert [row["changed"] for row in hosts.run("config push")["nodes"]] == planned


def test_push_names_the_changes_that_need_a_restart(hosts):
    changes = {"cluster.auto_recover": True, "log.level": "debug", "node.refuse_legacy_clients": True}
    set_values(hosts.root / "node-2/node.toml", changes)
    for command in ("config push --dry-run", "config push", "config push"):
        needed = [row["restart_needed"] for row in hosts.run(command)["nodes"]]
        assert needed == [[], ["cluster.auto_recover", "log.level"], []]
        assert "needs a restart to apply cluster.auto_recover, log.level" in hosts.output
    del hosts.running["node-2"]
    hosts.load("node-2")
    assert not any(row["restart_needed"] for row in hosts.run("config push")["nodes"])


def test_unreachable_host_stops_the_push_before_any_write(hosts):
    hosts.run("token add --files-only")
    hosts.ssh_down.add("c.example")
    hosts.refuses("config push", 1)
    assert hosts.run("config push --node 1")["nodes"][0]["reload"] == "reloaded"


def test_push_that_skips_a_host_fails(hosts):
    set_values(hosts.root / "admin.toml", {"nodes[3].ssh": ""})
    pushed = hosts.run("config push", 9)
    assert ([row["reload"] for row in pushed["nodes"]], pushed["skipped"]) == (["reloaded"] * 2, ["node-3"])
    hosts.run("config push --node 1")


def test_edit_on_a_host_is_overwritten_only_with_force(hosts):
    set_values(hosts.directories["node-3"] / "node.toml", {"log.level": "debug"})
    hosts.refuses("config push", 9)
    hosts.refuses("token rotate", 9)
    assert hosts.run("config push --force")["nodes"][2]["changed"] == ["node.toml"]


def test_outdated_copy_cannot_revive_a_token(hosts):
    shutil.copytree(hosts.root, "backup")
    hosts.run("token rotate --yes")
    hosts.refuses("config push --dir backup", 9)


def test_permit_is_sent_only_once(make_hosts):
    hosts = make_hosts("ssh")
    for permits in (3, 0):
        shutil.rmtree(hosts.remote)
        hosts.run("config push")
        assert len(list(hosts.remote.rglob("permit.json"))) == permits


def test_permit_is_not_sent_to_a_cluster_that_has_run(make_hosts):
    hosts = make_hosts("ssh")
    (hosts.directories["node-1"] / "state/record.json").write_text("{}")
    shutil.rmtree(hosts.directories["node-2"])
    hosts.run("config push")
    assert not (hosts.directories["node-2"] / "state").exists()


@pytest.mark.parametrize(
    ("file", "key", "value"),
    [
        ("node-3/node.toml", "cluster.delta_ms", 400),
        ("node-3/node.toml", "tls.ca", "../ca/ca.pem"),
        ("node-3/node.toml", "secrets.client_tokens", [""]),
        ("admin.toml", "nodes[3].ssh", "-v"),
        ("admin.toml", "nodes[3].directory", "~/node"),
    ],
)
def test_invalid_configuration_is_not_pushed(hosts, file, key, value):
    set_values(hosts.root / file, {key: value})
    hosts.refuses("config push", 2)


def test_invalid_certificate_is_not_pushed(hosts):
    write_tls_files(hosts.root / "node-3/tls", "wildcard")
    for command in ("config push --dry-run", "config push --force", "token rotate"):
        hosts.refuses(command, 2)


def test_five_configured_nodes_in_a_cluster_of_three_are_reported(hosts):
    def append(file, table, key):
        with (hosts.root / file).open("a") as stream:
            stream.writelines(f'\n[[{table}]]\nname = "node-{n}"\n{key} = "host{n}"\n' for n in (4, 5))

    for name in NODES:
        append(f"{name}/node.toml", "cluster.nodes", "client")
    hosts.run("config check ticketing-cluster", 2)
    append("admin.toml", "nodes", "admin")
    hosts.refuses("config push", 2)
    running = StateLock(hosts.root / "node-1/state")
    (checked,) = hosts.run("config check ticketing-cluster/node-1", 2)["files"]
    running.release()
    assert [problem["key"] for problem in checked["problems"]] == ["cluster.nodes"]


def test_lost_cluster_directory_is_rebuilt_from_the_hosts(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run("token rotate --yes")
    before = {name: (hosts.root / name).read_bytes() for name in ("client.toml", "admin.toml", "ca/ca.pem")}
    # Applications get the ID only on request.
    before["client.toml"] = before["client.toml"].partition(b"\n# Tells this cluster")[0]
    shutil.rmtree(hosts.root)
    for name, directory in hosts.directories.items():
        hosts.refuses("config rebuild --ssh-user root", 2)
        shutil.copytree(directory, hosts.root / name, ignore=shutil.ignore_patterns("state"))
    hosts.run("config rebuild --ssh-user root")
    assert {name: (hosts.root / name).read_bytes() for name in before} == before
    assert hosts.run("config rebuild")["files"] == []
    assert [row["changed"] for row in hosts.run("config push")["nodes"]] == [[]] * 3
    hosts.run("cert rotate --ca --yes")
    hosts.run("node replace --node 2 --host d.example --yes")


def test_rebuild_after_a_change_of_tokens_accepts_the_hosts_files(make_hosts):
    hosts = make_hosts("manual")
    hosts.run("token add --name billing --files-only")
    hosts.copy_by_hand()
    (hosts.root / "admin.toml").unlink()
    hosts.run("config rebuild --ssh-user root")
    set_values(hosts.root / "node-1/node.toml", {"limits.keys": 500})
    assert hosts.run("config push")["nodes"][0]["changed"] == ["node.toml"]
