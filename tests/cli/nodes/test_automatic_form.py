"""When `node start --all` forms a domain by itself, and when it must not."""

import os
import shutil
from unittest import mock

import pytest

from tests.support.fake_admin import node_status
from ticketing.operate.api_client.client import Reply
from ticketing.operate.config.directory.cluster import ClusterDirectory
from ticketing.operate.config.directory.records import PendingReplacement
from ticketing.operate.local import startup
from ticketing.operate.local.nodes import LocalNodes
from ticketing.server.shell.state_dir import StateLock

PROCESS = {"pid": os.getpid()}


@pytest.fixture
def statuses(cluster):
    """Three restarted nodes. This process stands in for them and holds their state locks."""
    locks = [StateLock(cluster.path / f"node-{n}/state") for n in (1, 2, 3)]
    yield {
        n: node_status(n, leads=0, role="waiting", domain=None, raft=None, process=PROCESS) for n in (1, 2, 3)
    }
    for lock in locks:
        lock.release()


def form_requests(cluster, statuses, polls_s=(0,)):
    replies = [Reply(f"node-{n}", "127.0.0.1:1", body) for n, body in statuses.items()]
    with (
        mock.patch.object(startup, "fetch_statuses", return_value=replies),
        mock.patch.object(startup, "call") as call,
        mock.patch.object(startup, "time") as clock,
    ):
        starting = startup.Startup(LocalNodes.find(cluster.path))
        for now_s in polls_s:
            clock.monotonic.return_value = now_s
            starting.poll()
    return [request.args[4] for request in call.call_args_list]


def test_forms_without_skipping_the_wait_for_old_leases(cluster, statuses):
    assert [body["first"] for body in form_requests(cluster, statuses)] == [False]


@pytest.mark.parametrize(("countdown_s", "forms"), [(40, False), (None, True)])
def test_not_while_a_majority_may_recover_by_itself(cluster, statuses, countdown_s, forms):
    for status in statuses.values():
        status["membership"] = {"has_permit": False, "majority": {"recovers_in_s": countdown_s}}
    assert not form_requests(cluster, statuses, (0, 5))
    assert bool(form_requests(cluster, statuses, (0, 30))) == forms


def test_not_while_a_node_is_paused(cluster, statuses):
    assert not form_requests(cluster, statuses | {3: None})


def test_not_if_another_process_responds(cluster, statuses):
    statuses[3]["process"] = {"pid": os.getpid() + 1}
    assert not form_requests(cluster, statuses)


def test_not_if_a_node_may_still_run_on_the_host_that_its_directory_came_from(cluster, statuses):
    statuses[3]["process"] = PROCESS | {"moved_here": True}
    assert not form_requests(cluster, statuses)


def test_not_if_a_node_directory_is_elsewhere(cluster, statuses):
    shutil.rmtree(cluster.path / "node-3")
    assert not form_requests(cluster, statuses)


def test_not_if_a_node_has_the_address_of_another_host(cluster, statuses):
    file = cluster.path / "node-3/node.toml"
    file.write_text(file.read_text().replace("127.0.0.1", "192.0.2.1"))
    file.write_text(file.read_text().replace("[node]", "[node]\ninsecure = true"))
    assert list(LocalNodes.find(cluster.path).nodes) == ["node-1", "node-2"]
    assert not form_requests(cluster, statuses)


def test_not_during_a_replacement(cluster, statuses):
    shutil.copytree(cluster.path / "node-3", cluster.path / "replacements/node-3-1")
    assert not form_requests(cluster, statuses)


@pytest.mark.parametrize("leader", [1, 0], ids=["serving", "electing"])
def test_not_beside_a_majority(cluster, statuses, leader):
    assert not form_requests(
        cluster, statuses | {n: node_status(n, leads=leader, process=PROCESS) for n in (1, 2)}
    )


def test_not_while_the_nodes_are_forming_one(cluster, statuses):
    statuses[1]["membership"] = {"has_permit": False, "forming": True}
    assert not form_requests(cluster, statuses)


def test_not_during_a_replacement_in_another_directory(cluster, statuses):
    elsewhere = shutil.copytree(cluster.path / "node-3", cluster.path.parent / "elsewhere")
    directory = ClusterDirectory(cluster.path)
    directory.operations.replacements["node-3"] = PendingReplacement(str(elsewhere), "3")
    directory.commit()
    assert not form_requests(cluster, statuses)


def test_not_if_a_node_has_an_ssh_target(cluster, statuses):
    file = cluster.path / "admin.toml"
    file.write_text(file.read_text().replace('name = "node-3"', 'name = "node-3"\nssh = "root@127.0.0.1"'))
    assert list(LocalNodes.find(cluster.path).nodes) == ["node-1", "node-2"]
    assert not form_requests(cluster, statuses)
