"""A command uses only the nodes of its file's cluster, or else of the first cluster that it meets."""

import asyncio
import contextlib
import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from tests.support.cli_in_process import run
from tests.support.terminal import on_terminal
from ticketing.common.inputs.client_file import read_admin_file
from ticketing.operate.api_client.client import call, fetch_statuses
from ticketing.operate.api_client.errors import OtherClusterError
from ticketing.operate.api_client.leader import LeaderClient
from ticketing.operate.config.edit import set_values
from ticketing.operate.config.identity import id_in
from ticketing.operate.lookup.settings import access_of
from ticketing.protocol.fields import CLUSTER_HEADER

OURS, THEIRS = "a" * 12, "b" * 12


class Handler(BaseHTTPRequestHandler):
    """Treats the cluster ID as a node does."""

    def do_GET(self):
        own, named = self.server.cluster_id, self.headers.get(CLUSTER_HEADER)
        status = 421 if own and named and named != own else self.server.status
        self.server.served += status == 200
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(status)
        if own:
            self.send_header(CLUSTER_HEADER, own)
        self.end_headers()
        codes = {421: "other_cluster", 401: "unauthorized"}
        self.wfile.write(json.dumps({"error": {"code": codes[status]}} if status in codes else {}).encode())

    def do_POST(self):
        self.do_GET()

    def log_message(self, *_):
        pass


@pytest.fixture
def nodes():
    with contextlib.ExitStack() as stack:
        servers = [stack.enter_context(HTTPServer(("127.0.0.1", 0), Handler)) for _ in range(2)]
        for server in servers:
            server.cluster_id, server.status, server.served = OURS, 200, 0
            server.address = f"127.0.0.1:{server.server_port}"
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            stack.callback(server.shutdown)
        yield servers


@pytest.fixture
def write_file(tmp_path):
    def write(cluster_id, nodes):
        tables = (f'[[nodes]]\nname = "node-{n}"\nadmin = "{each.address}"\n' for n, each in enumerate(nodes))
        (tmp_path / "admin.toml").write_text(
            f'cluster_id = "{cluster_id}"\n' * bool(cluster_id) + "".join(tables)
        )
        return access_of(read_admin_file(tmp_path / "admin.toml"))

    return write


def test_a_command_passes_over_another_clusters_node(nodes, write_file):
    nodes[0].cluster_id = THEIRS
    access = write_file(OURS, nodes)
    LeaderClient(access).post("/x", {})
    foreign, own = fetch_statuses(access)
    assert ([node.served for node in nodes], own.error) == ([0, 2], None)
    assert f"belongs to cluster {THEIRS}, but this command uses cluster {OURS}" in str(foreign.error)


def test_without_an_id_the_first_node_that_accepts_the_token_decides(nodes, write_file):
    nodes[0].cluster_id, nodes[0].status = THEIRS, 401
    access = write_file("", nodes)
    LeaderClient(access).post("/x", {})
    nodes[0].status = 200
    with pytest.raises(OtherClusterError):
        call(access.current(), nodes[0].address, "POST", "/x")
    assert [node.served for node in nodes] == [0, 1]


def test_a_node_without_an_id_is_not_foreign(nodes, write_file):
    nodes[0].cluster_id = ""
    assert [reply.error for reply in fetch_statuses(write_file(OURS, nodes))] == [None, None]


@pytest.mark.parametrize("first_id", [OURS, ""])
def test_a_changed_file_leads_to_another_cluster_only_at_the_same_addresses(nodes, write_file, first_id):
    access, address = write_file(first_id, nodes), nodes[0].address
    call(access, address, "GET", "/x")
    nodes[0].cluster_id = THEIRS
    write_file(THEIRS, nodes[:1])
    with pytest.raises(OtherClusterError):
        call(access.current(), address, "GET", "/x")
    write_file(THEIRS, nodes)
    with pytest.raises(OtherClusterError):  # An action that was meant for the old cluster is not repeated.
        call(access, address, "POST", "/x")
    assert call(access, address, "GET", "/x") == {}


def test_a_file_with_the_same_id_may_change_every_address(nodes, write_file):
    access = write_file(OURS, nodes[:1])
    assert write_file(OURS, nodes[1:]).nodes == access.current().nodes != access.nodes


@pytest.mark.process
async def test_real_commands_do_not_act_on_another_cluster_that_shares_the_token(make_cluster):
    cluster = make_cluster(1)
    cluster.start()
    await cluster.wait_healthy()
    file = cluster.folder / "admin.toml"
    real_id = id_in(file)
    set_values(file, {"cluster_id": THEIRS})
    for command in ("node stop --all --yes", "node stop 1", "locks list", "status", "events"):
        assert f"belongs to cluster {real_id}" in run(cluster.folder, command, 8), command
    shown = await asyncio.to_thread(
        on_terminal, "top", "--once", "--config", str(cluster.folder), columns=300
    )
    assert (shown.code, f"belongs to cluster {real_id}" in shown.raw) == (8, True)
    set_values(file, {"cluster_id": real_id})
    run(cluster.folder, "status")
