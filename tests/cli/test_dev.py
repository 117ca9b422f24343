"""`ticketing dev`."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from tests.support.cli_process import TIMEOUT_S, Ticketing, alive, dev
from tests.support.fake_admin import TOKEN, error, lock, node_status
from tests.support.waiting import until_sync
from ticketing.operate.api_client.client import AdminAccess
from ticketing.operate.local.cluster import DevCluster, DevNode
from ticketing.protocol.reports.models import NodeStatus, parse


@pytest.mark.process
@pytest.mark.parametrize(("options", "code_without_token"), [([], 8), (["--no-auth"], 0)])
def test_dev_prints_its_addresses_and_cleans_up(isolated, options, code_without_token):
    with dev(*options) as (process, result):
        assert set(result) == {"domain", "config", "admin_config", "token", "tls", "nodes"}
        (node,) = result["nodes"]
        assert (result["tls"], node["place"], node["peer"], node["node_id"]) == ("off", "node-1", None, "1")
        assert node["client"].startswith("127.0.0.1:")
        Ticketing(result["config"]).ok("acquire", "k", "--", "true")
        assert Ticketing().run("acquire", "k", "--addr", node["client"])[0] == code_without_token
        process.terminate()
        assert process.wait(TIMEOUT_S) == 0
    assert not Path(result["config"]).parent.parent.exists()
    assert not alive(node["pid"])


@pytest.mark.process
def test_nodes_die_when_dev_is_killed(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with dev() as (_, result):
        pid = result["nodes"][0]["pid"]
        assert alive(pid)
    until_sync(lambda: not alive(pid))


def test_cluster_is_not_announced_before_every_node_has_an_id(monkeypatch):
    statuses = {"node-1": node_status(1), "node-2": node_status(2), "node-3": node_status(3, node_id=None)}
    monkeypatch.setattr(DevNode, "start", lambda _: None)
    monkeypatch.setattr(DevNode, "pid", None)
    monkeypatch.setattr(
        DevCluster, "statuses", lambda _: {name: parse(NodeStatus, body) for name, body in statuses.items()}
    )
    with DevCluster(3) as cluster:
        assert cluster.view() is None
        statuses["node-3"] = node_status(3)
        assert [node["node_id"] for node in cluster.view()["nodes"]] == ["1", "2", "3"]


def test_expire_waits_for_a_node_that_has_just_stalled(fake_admin):
    answers = [error(503, "no_leader", "this node is the leader but is not serving yet"), {"revoked": True}]
    fake_admin.on("GET", "/v1/locks/seat", {"lock": lock("seat", 7)})
    fake_admin.on("POST", "/v1/locks/seat/revoke", lambda _: answers.pop(0))
    cluster, node = DevCluster(1), Mock()
    node.spec.admin = fake_admin.address("node-1")
    cluster.nodes, cluster.access = [node], lambda: AdminAccess((("node-1", node.spec.admin),), TOKEN)
    assert (cluster.expire("seat"), answers) == (7, [])
