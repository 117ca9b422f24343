"""A running gateway follows its client.toml."""

import asyncio
import contextlib
import json
import os
import shutil
import socket
import threading
from unittest import mock

import pytest

from tests.gateway.support import certificates, gateway_process
from tests.support.waiting import eventually, soon
from ticketing import TicketBroker
from ticketing.client.options import tls as client_tls
from ticketing.common.inputs.client_file import ConnectionFlags, find_access
from ticketing.gateway.cluster_file import ClusterFile
from ticketing.gateway.settings import GatewayLimits, GatewaySettings
from ticketing.gateway.token_check import connect
from ticketing.operate.config.directory.create import make_cluster
from ticketing.operate.local.cluster import DevCluster
from ticketing.operate.local.processes import stop_nodes
from ticketing.operate.lookup.reread import current_access


@pytest.fixture(autouse=True)
def quick_polls(monkeypatch):
    monkeypatch.setattr("ticketing.gateway.cluster_file.POLL_S", 0.005)


@pytest.fixture
def write(tmp_path):
    def write(*addresses, tls="off", token="unused"):
        draft = tmp_path / "draft"
        draft.write_text(f'addrs = {json.dumps(addresses)}\ntls = "{tls}"\ntoken = "{token}"\n')
        return draft.replace(tmp_path / "client.toml")

    return write


def following(path):
    first = find_access(ConnectionFlags(config=os.fspath(path)), {}, path.parent)
    return ClusterFile(first, lambda: current_access(first))


@contextlib.contextmanager
def dead_address(*, silent=False):
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        if silent:
            sock.listen()
        yield f"127.0.0.1:{sock.getsockname()[1]}"


@pytest.mark.process
@pytest.mark.parametrize("silent", [False, True])
async def test_first_request_after_a_move_reaches_the_node(cluster, start, write, events, key, silent):
    with dead_address(silent=silent) as old:
        api = await start(cluster, file=following(write(old)), check_s=3)
        write(old, cluster.nodes[0].spec.client)
        await soon(lambda: "configuration changed" in events)
        await api.ok("acquire", key=key)


async def test_first_readiness_check_after_a_move_passes(cluster, start, write, events):
    with dead_address() as old:
        api = await start(file=following(write(old)))
        write(old, cluster.nodes[0].spec.client)
        await soon(lambda: "configuration changed" in events)
        assert (await api.request("GET", "/readyz")).code == "ok"


async def test_wrong_address_does_no_harm_while_the_nodes_answer(cluster, start, write, events, key):
    api = await start(cluster, file=following(write(cluster.nodes[0].spec.client)))
    with dead_address() as wrong:
        write(wrong)
        await soon(lambda: "configuration ignored" in events)
        await api.ok("acquire", key=key)
        assert (await api.request("GET", "/readyz")).code == "ok"


@pytest.mark.process
async def test_wrong_token_does_not_switch_the_addresses(cluster, start, write, events):
    address = cluster.nodes[0].spec.client
    file = following(write(address))
    api = await start(cluster, file=file)
    with dead_address() as wrong:
        write(wrong, address)
        await soon(lambda: "configuration changed" in events)
        assert await api.using("wrong").code("inspect", key="a") == "auth"
    assert file.routes()[0].addrs == (address,)


@pytest.mark.process
async def test_file_may_name_only_a_node_that_the_cluster_announced(cluster, start, write, events):
    address = cluster.nodes[0].spec.client
    api = await start(cluster, file=following(write(address.replace("127.0.0.1", "localhost"))))
    write(address)
    await soon(lambda: "configuration ignored" in events)
    await api.ok("inspect", key="a")
    await soon(lambda: "configuration changed" in events)


async def test_broker_adds_a_moved_node_and_keeps_the_old_one_until_that_route_fails(start, write, events):
    old, kept, new = (f"127.0.0.1:{port}" for port in (1, 2, 3))
    file = following(write(old, kept))
    await start(file=file)
    write(new, kept)
    await soon(lambda: events)
    assert file.reload_broker("own")[:3] == ((new, kept, old), "own", "off")
    assert file.routes() == [((old, kept), "off"), ((new, kept), "off")]
    file.record_success(file.routes()[1])
    assert file.reload_broker("own").addrs == (new, kept)


@pytest.mark.process
async def test_wrong_token_is_rejected_by_a_moved_node(cluster, start, write, events):
    with dead_address() as old:
        api = await start(cluster, file=following(write(old)), check_s=3)
        write(cluster.nodes[0].spec.client, old)
        await soon(lambda: "configuration changed" in events)
        assert await api.using("wrong").code("inspect", key="a") == "auth"


async def test_mode_that_has_worked_never_becomes_weaker(start, write, events, tmp_path):
    ca = certificates(tmp_path / "other")[0]
    file = following(write("127.0.0.1:1"))
    await start(file=file)
    for port, mode in enumerate([ca, "off", "insecure-skip-verify"], 2):
        write(f"127.0.0.1:{port}", "127.0.0.1:1", tls=mode)
        await soon(lambda: events)
        events.clear()
        file.record_success(file.routes()[-1])
        assert file.reload_broker("") == ((f"127.0.0.1:{port}", "127.0.0.1:1"), "", ca.read_bytes(), "")


@pytest.mark.process
async def test_new_tls_mode_does_no_harm_before_the_nodes_have_it(
    cluster, start, write, events, key, tmp_path
):
    address = cluster.nodes[0].spec.client
    file = following(write(address))
    api = await start(cluster, file=file)
    write(address, tls=str(certificates(tmp_path / "other")[0]))
    await soon(lambda: "configuration changed" in events)
    assert file.reload_broker("") == ((address,), "", "off", "")
    assert (await api.request("GET", "/readyz")).code == "ok"
    await api.ok("acquire", key=key)


@pytest.mark.process
async def test_file_of_another_cluster_takes_no_caller_away_even_in_an_outage(cluster, start, write, events):
    with DevCluster(1) as own:
        own.wait_for(own.view, "the node")
        (node,) = own.nodes
        file = following(write(node.spec.client))
        api = await start(own, file=file, check_s=5)
        write(cluster.nodes[0].spec.client)
        await soon(lambda: "configuration ignored" in events)
        stop_nodes([node])
        assert (await api.request("GET", "/readyz")).code == "unavailable"
        assert await api.using(cluster.cluster.client_token).code("inspect", key="a") == "unavailable"
        assert events.count("configuration ignored") == 1
        assert file.reload_broker("").addrs == (node.spec.client,)
        node.start()
        own.wait_for(own.view, "the node")
        await api.ok("inspect", key="a")


@pytest.fixture(scope="module")
def tls_cluster():
    with (
        mock.patch(
            "ticketing.operate.local.cluster.make_cluster",
            lambda specs, **options: make_cluster(specs, **options | {"tls": True}),
        ),
        contextlib.ExitStack() as starting,
    ):
        running = starting.enter_context(DevCluster(1))
        stop = starting.pop_all()  # Other tests' clusters must start without the patch.
    with stop, TicketBroker.from_config(running.config) as broker:
        assert broker.wait_ready_sync(30)
        yield running


@pytest.mark.process
@pytest.mark.parametrize("ca_comes_first", [False, True])
async def test_ca_of_another_cluster_is_ignored_with_its_file(
    tls_cluster, start, write, events, tmp_path, ca_comes_first
):
    ca, foreign = tmp_path / "ca.pem", certificates(tmp_path / "other")[0]
    shutil.copy(tls_cluster.home / "ca/ca.pem", ca)
    file = following(write(tls_cluster.nodes[0].spec.client, tls=ca))
    api = await start(tls_cluster, file=file, check_s=5)
    if ca_comes_first:
        foreign.replace(ca)
        await soon(lambda: "configuration changed" in events)
    write("127.0.0.1:1", tls=ca)
    await soon(lambda: "configuration ignored" in events)
    if not ca_comes_first:
        foreign.replace(ca)
    await asyncio.sleep(0.05)  # several polls
    assert (await api.request("GET", "/readyz")).code == "ok"
    await api.ok("inspect", key="a")
    assert file.reload_broker("").tls == (tls_cluster.home / "ca/ca.pem").read_bytes()


def test_ca_in_openssls_trusted_form_is_read_from_its_file(write, tmp_path):
    ca = certificates(tmp_path / "ca")[0]
    ca.write_text(ca.read_text().replace(" CERTIFICATE", " TRUSTED CERTIFICATE"))
    file = following(write("127.0.0.1:1", tls=ca))
    assert file._read_cas(str(ca)) == {str(ca): str(ca)}
    assert len(client_tls.context(file.reload_broker("").tls, None).get_ca_certs()) == 1


@pytest.mark.process
async def test_changed_ca_of_the_same_cluster_reaches_open_brokers(
    tls_cluster, start, write, events, tmp_path
):
    own, added = (
        (tls_cluster.home / "ca/ca.pem").read_bytes(),
        certificates(tmp_path / "next")[0].read_bytes(),
    )
    ca, draft = tmp_path / "ca.pem", tmp_path / "ca.draft"
    ca.write_bytes(own)
    file = following(write(tls_cluster.nodes[0].spec.client, tls=ca))
    await start(tls_cluster, file=file)
    settings = GatewaySettings("", (), file=file, limits=GatewayLimits(check_s=30))
    async with await connect(settings, tls_cluster.cluster.client_token, print) as broker:
        for text, event, trusted in (
            (own + added, "changed", 2),
            (b"half", "unusable", 2),
            (own, "changed", 1),
        ):
            draft.write_bytes(text)
            draft.replace(ca)
            await soon(lambda: events)
            assert events.pop() == f"configuration {event}"
            assert len(broker._settings.access.current_tls().get_ca_certs()) == trusted


@pytest.mark.parametrize("text", [None, "addrs = [", 'addrs = ["127.0.0.1:1"]\ntls = "client.toml"'])
async def test_unusable_file_changes_nothing_until_it_is_corrected(start, write, events, text):
    path = write("127.0.0.1:1")
    file = following(path)
    path.unlink()
    if text is not None:
        path.write_text(text)
    await start(file=file)
    await soon(lambda: events)
    assert file.reload_broker("own") == (("127.0.0.1:1",), "own", "off", "")
    write("127.0.0.1:1", "127.0.0.1:3")
    await soon(lambda: "configuration changed" in events)
    assert events == ["configuration unusable", "configuration changed"]


async def test_stuck_disk_delays_no_request(cluster, start, key):
    first = find_access(ConnectionFlags(), {}, cluster.home)
    reading, answered = threading.Event(), threading.Event()

    def read():
        reading.set()
        answered.wait(30)
        reading.clear()
        return first

    api = await start(cluster, file=ClusterFile(first, read))
    await soon(reading.is_set)
    await api.ok("acquire", key=key)
    assert reading.is_set()
    answered.set()


@pytest.mark.process
async def test_command_moves_its_open_sessions():
    with DevCluster(1) as cluster, gateway_process(cluster) as (api, _):
        cluster.wait_for(cluster.view, "the node")
        grant = await api.ok("acquire", key="a", lease=250)
        (node,) = cluster.nodes
        with dead_address() as new:
            stop_nodes([node])
        for file, text in ((node.file, new), (cluster.config, f"{node.spec.client}, {new}")):
            file.write_text(file.read_text().replace(node.spec.client, text))
        node.start()
        await eventually(lambda: api.code("extend", **grant), "ok")
