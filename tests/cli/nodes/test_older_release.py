"""This version ends what the commands of 0.2.0 left unfinished, while the nodes still run 0.2.0."""

import json

import pytest

from tests.support.cluster import checkout
from tests.support.waiting import until_sync
from ticketing.config.directory.cluster import ClusterDirectory
from ticketing.config.load import load_node
from ticketing.config.replacement import unfinished_changes

pytestmark = [pytest.mark.process, pytest.mark.slow]
REPLACE = ("node", "replace", "--node", "2", "--yes")


@pytest.fixture
def older(cluster):
    program = str(checkout("5b25216"))
    cluster.ok("node", "start", "--all", "--detach", PYTHONPATH=program)
    return lambda *words: cluster.ok(*words, PYTHONPATH=program)


def assert_settled(cluster):
    until_sync(lambda: cluster.run("status", "--check")[0] == 0)
    assert not unfinished_changes(ClusterDirectory(cluster.path))


@pytest.mark.exhaustive
def test_replacement_is_undone_or_resumed(cluster, older):
    older(*REPLACE, "--host", "127.0.0.2", "--no-wait")
    assert json.loads(cluster.ok(*REPLACE, "--undo", "-o", "json"))["state"] == "undone"
    older(*REPLACE, "--host", "127.0.0.3", "--no-wait")
    assert json.loads(cluster.ok(*REPLACE, "--start", "-o", "json").splitlines()[-1])["state"] == "done"
    spec = load_node(cluster.path / "node-2").spec
    assert (spec.client.partition(":")[0], spec.generation) == ("127.0.0.3", 2)
    assert_settled(cluster)


def test_resize_is_resumed(cluster, older):
    older("resize", "--nodes", "5", "--yes", "--no-wait")
    assert cluster.ok("resize", "--start") == "the cluster has 5 nodes"
    assert_settled(cluster)


@pytest.mark.exhaustive
def test_recovery_moves_to_another_host(cluster, older):
    older("node", "stop", "--all", "--yes")
    for number in "13":
        cluster.run("node", "start", number, "--detach", "--wait", "0")
    until_sync(lambda: "majority lost" in cluster.run("status")[1])
    older(*REPLACE, "--host", "127.0.0.2", "--form", "--no-wait")
    cluster.ok(*REPLACE, "--host", "127.0.0.3", "--start")
    cluster.ok("form", "--first", "--yes")
    assert_settled(cluster)
