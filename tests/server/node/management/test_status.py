"""The JSON form of a node's status has the documented keys, and loses nothing."""

import pytest

from tests.server.node.fake_shell import VirtualCluster, formed
from ticketing.protocol.reports.models import NodeStatus, parse
from ticketing.server.admin.status_json import status_json

TOTALS = {"held", "next_token", "key_sets", "semaphores", "permits", "readers"}


@pytest.fixture(scope="module")
def statuses():
    cluster, new, alone = formed(), VirtualCluster(3), VirtualCluster(1)
    follower = next(machine for machine in cluster.machines if machine is not cluster.leader)
    new.start()
    alone.start()
    alone.settle()
    machines = {
        "leader": cluster.leader,
        "follower": follower,
        "outsider": new.machines[0],
        "standalone": alone.machines[0],
    }
    return {kind: machine.up.status() for kind, machine in machines.items()}


@pytest.mark.parametrize("kind", ["leader", "follower", "outsider", "standalone"])
def test_a_command_reads_the_status_that_the_node_built(statuses, kind):
    assert parse(NodeStatus, status_json(statuses[kind])) == statuses[kind]


def test_only_the_leader_reports_queues(statuses):
    assert set(status_json(statuses["follower"])["locks"]) == TOTALS
    assert set(status_json(statuses["leader"])["locks"]) == TOTALS | {"waiting", "keys_waited_for", "waits"}


def test_a_node_outside_a_domain_reports_nulls(statuses):
    body = status_json(statuses["outsider"])
    assert [body[key] for key in ("node_id", "domain", "leader", "raft", "locks")] == [None] * 5
    assert "serves_in_s" not in body


def test_a_standalone_node_reports_no_bootstrap(statuses):
    membership = status_json(statuses["standalone"])["membership"]
    assert membership == {
        "state": "standalone",
        "waiting_for": [],
        "asked": [],
        "replacements": [],
        "crash_wait_s": 0,
    }


def test_addresses_have_their_released_keys(statuses):
    body = status_json(statuses["follower"])
    assert set(body["leader"]) == {"place", "client", "admin"}
    assert set(body["addresses"]) == {"client", "peer", "admin"}
