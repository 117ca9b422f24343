"""This version ends the changes that the commands of earlier releases left unfinished in a cluster directory."""

import json

import pytest

from tests.support.cluster import as_if_upgraded, checkout
from tests.support.releases import RELEASES
from tests.support.sampling import sample
from tests.support.waiting import until_sync
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.load import load_node
from ticketing.operate.config.replacement import unfinished_changes

pytestmark = [pytest.mark.process, pytest.mark.slow]
REPLACE = ("node", "replace", "--node", "2", "--yes")


@pytest.fixture
def release():
    return "0.2.0"


@pytest.fixture
def older(cluster, release):
    program = str(checkout(RELEASES[release]))
    as_if_upgraded(cluster.path)
    cluster.ok("node", "start", "--all", "--detach", PYTHONPATH=program)
    return lambda *words: cluster.ok(*words, PYTHONPATH=program)


def upgrade(cluster):
    cluster.ok("node", "stop", "--all", "--yes")
    cluster.run("node", "start", "--all", "--detach", "--wait", "0")
    until_sync(lambda: "majority lost" in cluster.run("status")[1])
    cluster.ok("form", "--first", "--yes")


def assert_settled(cluster):
    until_sync(lambda: cluster.run("status", "--check")[0] == 0)
    assert not unfinished_changes(ClusterDirectory(cluster.path))


@pytest.mark.parametrize("release", ["0.1.0-second-build", "0.2.0"])
@pytest.mark.parametrize("option", sample(["--start", "--undo"], ["--start"]))
def test_replacement_is_resumed_or_undone(cluster, older, option):
    """0.1.0 gives the new node no generation."""
    older(*REPLACE, "--host", "127.0.0.2", "--no-wait")
    upgrade(cluster)
    state = json.loads(cluster.ok(*REPLACE, option, "-o", "json").splitlines()[-1])["state"]
    host = load_node(cluster.path / "node-2").spec.client.partition(":")[0]
    assert (state, host) == (("done", "127.0.0.2") if option == "--start" else ("undone", "127.0.0.1"))
    assert_settled(cluster)


def test_resize_is_resumed(cluster, older):
    older("resize", "--nodes", "5", "--yes", "--no-wait")
    upgrade(cluster)
    assert cluster.ok("resize", "--start") == "the cluster has 5 nodes"
    assert_settled(cluster)


@pytest.mark.exhaustive
def test_recovery_moves_to_another_host(cluster, older, release):
    older("node", "stop", "--all", "--yes")
    for number in "13":
        cluster.run(
            "node", "start", number, "--detach", "--wait", "0", PYTHONPATH=str(checkout(RELEASES[release]))
        )
    until_sync(lambda: "majority lost" in cluster.run("status")[1])
    older(*REPLACE, "--host", "127.0.0.2", "--form", "--no-wait")
    cluster.ok("node", "stop", "--all", "--yes")
    for number in "13":
        cluster.run("node", "start", number, "--detach", "--wait", "0")
    until_sync(lambda: "majority lost" in cluster.run("status")[1])
    cluster.ok(*REPLACE, "--host", "127.0.0.3", "--start")
    cluster.ok("form", "--first", "--yes")
    assert_settled(cluster)
