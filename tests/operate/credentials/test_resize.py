"""`resize` on simulated hosts. tests/cli/nodes/test_resize.py runs it with real nodes."""

import itertools
from pathlib import Path

import pytest
import yaml

from tests.operate.credentials.hosts import INTERRUPTED, NODES
from ticketing.common.inputs.client_file import read_admin_file, read_client_file
from ticketing.operate.config.credentials.certificate_files import host_names
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.load import load_node
from ticketing.operate.config.replacement import unfinished_changes

GROW = "resize --nodes 5 --host d.example --host e.example --yes"
SHRINK = "resize --nodes 3 --remove 1 --remove node-4 --yes"
FIVE = [*NODES, "node-4", "node-5"]


@pytest.fixture
def hosts(make_hosts):
    hosts = make_hosts("ssh")
    hosts.run("config push")
    return hosts


def assert_settled(hosts, names):
    """Check that every local and remote file has the leader's list."""
    nodes = hosts.leader.nodes
    assert list(nodes.names) == names
    assert not unfinished_changes(ClusterDirectory(hosts.root))
    assert {process.nodes for process in hosts.running.values()} == {nodes}
    assert read_client_file(hosts.root / "client.toml").addrs == tuple(spec.client for spec in nodes.nodes)
    assert [(row["place"], row["changed"]) for row in hosts.run("config push")["nodes"]] == [
        (name, []) for name in names
    ]


def test_growing_and_shrinking_keep_credentials_settings_and_comments(hosts):
    set_values(hosts.root / "node-1/node.toml", {"limits.keys": 777})
    hosts.run("token add --name billing --prefix billing/")
    hosts.run("config push")
    before = hosts.accepted(), hosts.running["node-1"].cas, hosts.running["node-1"].named
    comments = comments_in(hosts.root / "node-2/node.toml")
    assert hosts.run(GROW) == {"state": "done", "nodes": FIVE}
    assert_settled(hosts, FIVE)
    new = hosts.running["node-5"]
    assert (hosts.accepted(), new.cas, new.named) == before
    assert host_names(new.certificate) == ["e.example"]
    assert load_node(hosts.directories["node-5"]).model.limits.keys == 777
    assert len(read_client_file(hosts.root / "tokens/billing/client.toml").addrs) == 5
    assert hosts.run(GROW)["state"] == "done"

    hosts.run(SHRINK)
    assert_settled(hosts, ["node-2", "node-3", "node-5"])
    assert comments_in(hosts.root / "node-2/node.toml") == comments
    for directory in (*hosts.retired, *hosts.root.glob("former/*")):
        node = load_node(directory)
        assert hosts.leader.nodes.retires(node.name, node.spec.generation, node.settings.node.generation)


def comments_in(file):
    """Return each comment with the line after it."""
    lines = [line for line in file.read_text().splitlines() if not line.startswith("generation")]
    return [pair for pair in itertools.pairwise(lines) if pair[0].startswith("#")]


def test_new_nodes_on_one_machine_take_the_next_ports(make_hosts):
    hosts = make_hosts(tls=False)
    hosts.run("resize --nodes 5 --yes")
    assert read_admin_file(hosts.root / "admin.toml").nodes[3:] == (
        ("node-4", "127.0.0.1:7228"),
        ("node-5", "127.0.0.1:7229"),
    )


def test_refusals_change_nothing(hosts):
    for options in (
        "",
        "--nodes 4",
        "--nodes 1",
        "--nodes 5",
        "--nodes 5 --host d.example",
        "--nodes 5 --host d.example,d.example",
        "--nodes 5 --host d.example,a.example",
        "--nodes 5 --host d.example,127.0.0.1",
        "--nodes 5 --host d.example,0.0.0.0",
        "--nodes 5 --host d.example,e.example --remove 1",
        "--nodes 5 --host d.example,e.example --start",
        "--nodes 3 --remove 1 --remove 2",
    ):
        hosts.refuses(f"resize {options} --yes", 2)
    hosts.refuses(GROW.removesuffix("--yes"), 2)
    hosts.refuses("resize --undo", 1)
    hosts.ssh_down.add("e.example")
    hosts.refuses(GROW, 1)
    hosts.ssh_down.clear()
    del hosts.running["node-3"]
    hosts.refuses(GROW, 1)
    hosts.load("node-3")
    (hosts.root / "ca/ca.key").unlink()
    hosts.refuses(GROW, 2)
    assert hosts.leader.resize is None


def test_shrinking_needs_two_members_and_a_removed_host_can_return(hosts):
    hosts.run(GROW)
    for options in ("", "--remove 4", "--remove 4,4", "--remove 4,9", "--remove 3,4,5"):
        hosts.refuses(f"resize --nodes 3 {options} --yes", 2)
    hosts.run("resize --nodes 3 --remove 4,5 --yes")
    file = hosts.remote / "d.example/node-4/node.toml"
    ours = file.read_text()
    file.write_text(f"{ours}# Another cluster's node.\n")
    hosts.refuses(GROW, 1)
    file.write_text(ours)
    hosts.retired.clear()
    hosts.run(GROW)
    assert_settled(hosts, FIVE)


def test_unfinished_resize_blocks_other_changes_until_it_is_undone(hosts):
    assert hosts.run(f"{GROW} --no-wait")["state"] == "announced"
    for command in ("token rotate", "node replace --node 2 --yes"):
        hosts.refuses(command, 9)
    hosts.refuses("resize --nodes 5 --host x.example,y.example --yes", 2)
    hosts.run("resize --undo", INTERRUPTED, kill_after=0)
    assert hosts.run("resize --undo")["state"] == "undone"
    assert_settled(hosts, list(NODES))
    hosts.run(GROW)
    assert_settled(hosts, FIVE)


def test_undo_after_the_commit_records_the_resize(hosts):
    hosts.run(f"{GROW} --no-wait")
    hosts.leader.join()
    hosts.run("resize --undo", 1)
    assert_settled(hosts, FIVE)


@pytest.mark.parametrize("committed", [False, True])
def test_resize_resumes_after_the_majority_is_lost(hosts, committed):
    hosts.run(f"{GROW} --no-wait")
    if committed:
        hosts.leader.join()
    hosts.leader.lose_majority()
    if not committed:
        hosts.run("resize", 7)
        hosts.leader.form()
    hosts.run("resize")
    assert_settled(hosts, FIVE)


@pytest.mark.slow
@pytest.mark.parametrize("kill_after", [0, 5, 15, 30])
def test_resize_resumes_after_an_interruption(hosts, kill_after):
    for command, names in ((GROW, FIVE), (SHRINK, ["node-2", "node-3", "node-5"])):
        hosts.run(command, None, kill_after=kill_after)
        assert hosts.code == INTERRUPTED or command == SHRINK
        hosts.run(command)
        assert_settled(hosts, names)


def test_deployment_files_start_the_nodes_of_an_unfinished_resize(hosts):
    hosts.run(f"{GROW} --no-wait")
    compose = Path(hosts.run("deploy compose")["files"][0])
    services = yaml.safe_load(compose.read_text())["services"]
    assert [load_node(compose.parent / services[name]["volumes"][0]["source"]).name for name in FIVE] == FIVE


def test_size_is_not_reported_while_the_voters_lack_the_list(make_hosts):
    hosts = make_hosts("ssh")
    before = hosts.leader.nodes
    hosts.run("resize --nodes 5 --host e.example,f.example --yes")
    hosts.leader.set_nodes(before)  # As after a power cut in which only a new node stored the list.
    hosts.run("resize --nodes 5", 9)
    assert "the cluster has 3 voters" in hosts.output
