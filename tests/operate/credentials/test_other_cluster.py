"""No command sends files to another cluster's node directory, or takes files from it."""

import shutil

import pytest

from tests.operate.credentials.hosts import NODES
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.identity import id_in

OTHER_ID = "0123456789ab"


@pytest.fixture
def hosts(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run("config push")
    hosts.run("config set cluster.name production")
    return hosts


@pytest.fixture
def staging(hosts):
    """A second cluster with other ports, whose directories on the hosts are those of the first."""
    names = " ".join(f"--host {name}.example" for name in "abc")
    hosts.run(f"init --dir staging --name staging --client-port 5325 --ssh-user root {names}")
    return hosts.root.parent / "staging"


def remove_id(root):
    set_values(root / "admin.toml", {"cluster_id": None})
    set_values(root / "client.toml", {"cluster_id": None})
    for name in NODES:
        set_values(root / name / "node.toml", {"cluster.cluster_id": None})


def test_every_command_refuses_the_other_clusters_hosts(hosts, staging):
    own = {path: path.read_bytes() for path in staging.rglob("*.toml")}
    for command in (
        "config push",
        "config push --force",
        "config push --force --dry-run",
        "config push --force --node 2",
        "config pull --yes",
        "config set limits.keys 7",
        "token add --name billing",
        "token rotate --yes",
        "cert renew",
    ):
        hosts.refuses(f"{command} --config staging", 9)
        assert f"another cluster, production ({id_in(hosts.root / 'admin.toml')})" in hosts.output, command
        assert "out of date" not in hosts.output
        assert "removed credentials back and remove" not in hosts.output
        assert {path: path.read_bytes() for path in own} == own


def test_two_clusters_share_hosts_in_their_own_directories(hosts, staging):
    before = hosts.files()
    folders = {f"nodes[{n}].directory": f"/var/lib/ticketing/staging-node-{n}" for n in (1, 2, 3)}
    set_values(staging / "admin.toml", folders)
    hosts.run("config push --config staging")
    assert hosts.run("config pull --config staging")["files"] == []
    assert before.items() < hosts.files().items()


def test_a_retired_cluster_is_replaced_once_its_directories_are_gone(hosts, staging):
    hosts.running.clear()
    hosts.refuses("config push --force --config staging", 9)
    for folder in hosts.directories.values():
        folder.rename(folder.with_name("retired"))
    hosts.run("config push --config staging")
    assert {id_in(each / "node.toml") for each in hosts.directories.values()} == {
        id_in(staging / "admin.toml")
    }


def test_one_foreign_host_delays_no_revocation_and_keeps_its_files(hosts):
    hosts.run("token add --name leaked")
    del hosts.running["node-3"]
    set_values(file := hosts.directories["node-3"] / "node.toml", {"cluster.cluster_id": OTHER_ID})
    before = file.read_bytes()
    hosts.run("token remove --name leaked --yes", 9)
    assert "another cluster" in hosts.output
    assert not any(process.named for process in hosts.running.values())
    assert hosts.run("config pull --yes", 9)["skipped"] == ["node-3"]
    hosts.refuses("config push --force", 9)
    assert file.read_bytes() == before
    assert id_in(hosts.root / "node-3/node.toml") == id_in(hosts.root / "admin.toml") != OTHER_ID


def test_pull_takes_the_id_but_leaves_it_out_of_the_client_file(hosts):
    cluster_id = id_in(hosts.root / "admin.toml")
    remove_id(hosts.root)
    hosts.ssh_down.add("c.example")
    hosts.run("config pull --yes", 9)
    files = ("admin.toml", *(f"{name}/node.toml" for name in NODES))
    assert {id_in(hosts.root / file) for file in files} == {cluster_id} != {""}
    assert id_in(hosts.root / "client.toml") == ""


def test_pull_without_an_id_does_not_choose_between_two_clusters(hosts):
    remove_id(hosts.root)
    set_values(hosts.directories["node-3"] / "node.toml", {"cluster.cluster_id": OTHER_ID})
    hosts.refuses("config pull --yes", 9)
    assert "different clusters" in hosts.output


def test_a_host_without_an_id_is_not_foreign(hosts):
    shutil.copytree(hosts.root, "finished")
    remove_id(hosts.root)
    hosts.copy_by_hand()
    hosts.run("config push")
    hosts.run("config pull --yes --config finished")
    assert id_in(hosts.root.parent / "finished/admin.toml") == ""
    for name in NODES:
        set_values(hosts.root / name / "node.toml", {"cluster.cluster_id": OTHER_ID})
    hosts.run("config push")
