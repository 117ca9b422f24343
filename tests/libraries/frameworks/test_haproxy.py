"""One HAProxy address in front of three nodes, configured as in the guide."""

import json
import os
import shutil
import socket

import pytest

from tests.support.client_steps import resolve_names_to_loopback
from tests.support.needs import missing
from tests.support.runbook import examples
from ticketing import TicketBroker

pytestmark = pytest.mark.process


@pytest.fixture
def balancer(cluster, apps, monkeypatch):
    haproxy = shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin")
    if haproxy is None:
        missing("this test needs HAProxy (Debian: apt-get install haproxy)")
    (config,) = examples("docs/operations/load-balancer.md", "HAProxy", "haproxy")
    for number, node in enumerate(cluster["nodes"], 1):
        config = config.replace(f"10.0.0.{number}:5225", node["client"])
    with socket.create_server(("127.0.0.1", 0)) as listener:
        config = config.replace("10.0.0.10:5225", f"fd@{listener.fileno()}")
        assert "10.0.0." not in config
        (apps.folder / "haproxy.cfg").write_text(config)
        apps.start(haproxy, "-db", "-n", "100", "-f", "haproxy.cfg", pass_fds=[listener.fileno()])
        # With a loopback address, the client would follow leader hints and bypass the balancer.
        resolve_names_to_loopback(monkeypatch)
        return f"balancer.test:{listener.getsockname()[1]}"


def test_new_clients_reach_the_leader(balancer):
    for _ in range(6):
        with TicketBroker([balancer]) as broker:
            assert broker.acquire_sync("balanced", 0, 30, 0).release_sync()


def test_holder_follows_leader_changes(cluster, apps, balancer):
    leader = json.loads(apps.python("-m", "ticketing", "status", "-o", "json"))["leader"]
    with TicketBroker([balancer]) as broker, broker.lock("balanced") as ticket:
        for name in sorted({node["place"] for node in cluster["nodes"]} - {leader}):
            apps.python("-m", "ticketing", "node", "transfer-leader", "--to", name)
            assert ticket.extend_sync()
        assert all(each.configured for each in broker._runtime.shared.pool.connections)
