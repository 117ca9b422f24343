"""A copy of the cluster directory from before `finish-upgrade`. Here only the hosts' files can show that it is one."""

import shutil

import pytest

from tests.support.cluster import as_if_upgraded
from ticketing.operate.config.credentials.revoked_files import listed_by
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.identity import id_in
from ticketing.operate.config.load import load_node

pytestmark = pytest.mark.slow


@pytest.fixture
def hosts(make_hosts):
    """The hosts have an ID and a revoked token. The cluster directory has gone back to its files from before both."""
    hosts = make_hosts("ssh")
    hosts.leaked = hosts.run("token add --name leaked")["fingerprint"]
    shutil.copytree(hosts.root, backup := hosts.root.with_name("backup"))
    hosts.run("token remove leaked --yes")
    hosts.finished = (3, id_in(hosts.root / "admin.toml"), {hosts.leaked})
    shutil.rmtree(hosts.root)
    as_if_upgraded(backup.rename(hosts.root), 2)
    return hosts


def facts(folders):
    """Return the cluster version, the ID and the revoked fingerprints in each node directory."""
    nodes = map(load_node, folders)
    return [(n.settings.node.cluster_version, n.settings.node.cluster_id, listed_by([n])) for n in nodes]


def test_a_forced_push_is_refused_until_the_copy_has_the_id(hosts):
    hosts.running.clear()
    for options in ("", "--dry-run", "--node 2"):
        hosts.refuses(f"config push --force {options}", 9)
    cluster_id = hosts.finished[1]
    assert f"set cluster_id to {cluster_id} in admin.toml" in hosts.output
    set_values(hosts.root / "admin.toml", {"cluster_id": cluster_id})
    hosts.run("finish-upgrade --files-only --yes")
    hosts.run("config push --force")
    assert facts(hosts.directories.values()) == [hosts.finished] * 3


def test_a_pull_also_finishes_the_file_of_a_host_that_is_down(hosts):
    hosts.ssh_down.add("c.example")
    hosts.run("config pull --yes", 9)
    assert facts(hosts.root.glob("node-?")) == [hosts.finished] * 3


def test_a_pull_names_the_revocations_that_older_files_cannot_keep(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run("token add --name leaked")
    hosts.run("token remove leaked --yes --files-only")
    for folder in hosts.directories.values():
        as_if_upgraded(folder.parent, 2)
    hosts.run("config pull --yes")
    assert "no longer list 1 revoked secret" in hosts.output
