"""Further names in the node certificates. processes/procedures/test_balancer_name.py connects through one."""

from pathlib import Path

import pytest

from ticketing.operate.config.credentials.certificate_files import further_names, host_names, shared_names
from ticketing.operate.config.directory.cluster import ClusterDirectory

NAMES = {"locks.example", "10.0.0.10"}
ADD = "cert rotate --add-name Locks.Example. --add-name 10.0.0.10"


@pytest.fixture
def hosts(make_hosts):
    return make_hosts("ssh")


def served(hosts):
    """Return which of `NAMES` each running node presents."""
    return [NAMES & set(host_names(process.certificate)) for process in hosts.running.values()]


def test_init_gives_the_names_to_every_node(hosts):
    hosts.run("init --dir new --tls --cert-name locks.example --cert-name [FD00::1] --cert-name localhost")
    assert (
        list(map(further_names, ClusterDirectory(Path("new")).nodes())) == [["locks.example", "fd00::1"]] * 3
    )


@pytest.mark.parametrize(
    "options", ["", "--host a,b,c --no-tls", "--external-ca ticketing-cluster/ca/ca.pem"]
)
def test_init_refuses_a_name_for_which_it_issues_no_certificate(hosts, options):
    hosts.run(f"init --dir new --cert-name locks.example {options}", 2)
    assert ("--cert-name" in hosts.output, Path("new").exists()) == (True, False)


@pytest.mark.parametrize(
    ("command", "size"),
    [
        ("cert rotate", 3),
        ("cert rotate --ca --yes", 3),
        ("cert renew", 3),
        ("node replace --node 2 --host d.example --yes", 3),
        ("resize --nodes 5 --host d.example,e.example --yes", 5),
    ],
)
def test_a_change_keeps_the_names_until_they_are_removed(hosts, command, size):
    hosts.run(ADD)
    hosts.run(command)
    assert served(hosts) == [NAMES] * size
    hosts.run("cert rotate --remove-name locks.example")
    assert served(hosts) == [{"10.0.0.10"}] * size


def test_a_new_node_does_not_get_another_nodes_former_host(hosts):
    hosts.run("node replace --node 1 --host d.example --yes")
    hosts.run("resize --nodes 5 --host e.example,f.example --yes")
    assert further_names(ClusterDirectory(hosts.root).nodes("5")[0]) == []


def test_a_damaged_certificate_does_not_cost_a_new_node_the_names(hosts):
    hosts.run(ADD)
    (hosts.root / "node-3/tls/node.pem").write_text("damaged")
    assert set(shared_names(ClusterDirectory(hosts.root).nodes())) == NAMES


@pytest.mark.parametrize("again", ["cert rotate", "cert rotate --remove-name locks.example"])
def test_an_interrupted_removal_is_resumed(hosts, again):
    hosts.run(ADD)
    hosts.reload_fails = {"node-2"}
    hosts.run("cert rotate --remove-name locks.example", 9)
    hosts.reload_fails = set()
    hosts.run(again)
    assert served(hosts) == [{"10.0.0.10"}] * 3


def test_a_resumed_rotation_takes_new_names(hosts):
    hosts.reload_fails = {"node-2"}
    hosts.run("cert rotate", 9)
    hosts.reload_fails = set()
    hosts.run(ADD)
    assert served(hosts) == [NAMES] * 3


def test_the_names_wait_for_an_unfinished_replacement(hosts):
    hosts.run("node replace --node 2 --host d.example --yes --no-wait")
    hosts.refuses(ADD, 9)
    assert "replacement is unfinished" in hosts.output


@pytest.mark.parametrize(
    "options",
    [
        "--add-name locks.example:5225",
        "--add-name *.example",
        "--add-name 0.0.0.0",
        "--add-name fe80::1%eth0",
        "--add-name x --remove-name X",
        "--add-name x --ca",
        "--add-name x --finish",
        "--remove-name mistyped.example",
        "--remove-name a.example",
        pytest.param(" ".join(f"--add-name n{number}" for number in range(101)), id="too many"),
    ],
)
def test_a_mistake_changes_nothing(hosts, options):
    hosts.run("cert rotate")
    hosts.refuses(f"cert rotate {options}", 2)
