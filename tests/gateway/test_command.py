"""The gateway as a process."""

import asyncio
import contextlib
import resource
import signal
import socket
import ssl

import pytest

from tests.gateway.support import Api, certificates, gateway_process, queued
from tests.support.cli_in_process import run
from tests.support.cli_process import TIMEOUT_S, Ticketing, dev
from tests.support.tls_files import delegate
from tests.support.waiting import eventually
from ticketing.operate.config.directory.create import make_cluster
from ticketing.operate.local.cluster import DevCluster

pytestmark = pytest.mark.process


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--listen", "0.0.0.0:0"], "needs TLS"),
        (["--listen", "8225"], "--listen"),
        (["--cert", "x"], "together"),
        (["--cert", "x", "--key", "y"], "x: no such file"),
        (["--tls", __file__], "not a usable CA file"),
    ],
)
def test_bad_options(cluster, options, message):
    code, _, err = Ticketing(cluster.config).run("gateway", *options)
    assert code == 2
    assert message in err


async def test_stop_ends_waits_and_keeps_grants(api, cluster, key):
    with gateway_process(cluster) as (stopping, process):
        process.send_signal(signal.SIGHUP)
        grant = await stopping.ok("acquire", key=key, lease=250)
        waiter = asyncio.create_task(stopping.code("acquire", key=key))
        watcher = asyncio.create_task(stopping.code("watch", **await stopping.ok("inspect", key=key)))
        await stopping.ok("watch", key=key, version="1")  # By now the gateway has read the watcher's request.
        async with stopping.raw(), stopping.raw(stopping.head("Content-Length: 9")):
            await queued(cluster, key, 1)
            process.terminate()
            assert await waiter == await watcher == "unavailable"
            assert process.wait(TIMEOUT_S) == 0
    await api.ok("release", **grant)
    await api.ok("acquire", key=key, wait=0)


async def test_connections_leave_descriptors_for_the_cluster(cluster, key):
    def limit():
        resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))

    with gateway_process(cluster, preexec_fn=limit) as (api, _):
        async with contextlib.AsyncExitStack() as stack:
            for _ in range(300):
                await stack.enter_async_context(api.raw())
            await api.ok("acquire", key=key)
    assert "limits lowered" in (cluster.folder / "gateway.log").read_text()


async def test_dev_starts_a_gateway_for_its_own_cluster():
    with dev("--http", "--no-auth") as (process, view):
        assert (await Api(view["http"], None).ok("acquire", key="a"))["domain"] == view["domain"]
        process.terminate()
        # The gateway shares standard error, so this also waits for it to exit.
        assert "Traceback" not in process.communicate(timeout=TIMEOUT_S)[1]
        assert process.returncode == 0


async def test_cluster_with_tls_and_a_changed_ca_file(monkeypatch, start, tmp_path):
    monkeypatch.setattr(
        "ticketing.operate.local.cluster.make_cluster",
        lambda specs, **options: make_cluster(specs, **options | {"tls": True}),
    )
    with DevCluster(1) as cluster, gateway_process(cluster) as (api, _):
        await eventually(lambda: api.code("acquire", key="a"), "ok")
        assert await api.using("wrong").code("acquire", key="b") == "auth"
        assert (await api.request("GET", "/readyz")).code == "ok"
        assert (await (await start(cluster, check_s=0.05)).request("GET", "/readyz")).code == "unavailable"

        ca = certificates(tmp_path / "other")[0]
        other = await start(cluster, tls=str(ca))
        assert (await other.request("GET", "/readyz")).code == "unavailable"
        ca.write_bytes((cluster.home / "ca/ca.pem").read_bytes())
        await other.ok("acquire", key="c")


async def test_the_root_is_enough_after_a_rotation_by_a_delegated_intermediate(make_cluster, start):
    cluster = make_cluster(1, ["--tls"])
    root, (node,) = delegate(cluster.folder), cluster.nodes
    await asyncio.to_thread(run, cluster.folder, "cert renew")
    cluster.start()
    await cluster.leader()
    assert "--ca" not in await asyncio.to_thread(run, cluster.folder, "cert rotate")
    identity = (node.folder / "tls/node.pem", node.folder / "tls/node.key")
    api = await start(identity=identity, addrs=(node.client,), tls=str(root))
    api.tls = ssl.create_default_context(cafile=root)
    await api.using(cluster.token).ok("acquire", key="a")


async def test_future_domain_needs_the_flag(monkeypatch):
    def dated_ahead(specs, **options):
        return make_cluster(specs, **options | {"first_token": 1 << 60})

    monkeypatch.setattr("ticketing.operate.local.cluster.make_cluster", dated_ahead)
    with DevCluster(1) as cluster:
        with gateway_process(cluster, "--allow-future-domain") as (api, _):
            await eventually(lambda: api.code("acquire", key="a"), "ok")
            assert (await api.request("GET", "/readyz")).code == "ok"
        with gateway_process(cluster) as (api, _):
            assert (
                await api.code("acquire", key="b")
                == (await api.request("GET", "/readyz")).code
                == "unavailable"
            )
        assert "--allow-future-domain" in (cluster.folder / "gateway.log").read_text()


async def test_silent_node_does_not_delay_readiness(cluster, start):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        addrs = (f"127.0.0.1:{silent.getsockname()[1]}", cluster.nodes[0].spec.client)
        assert (await (await start(addrs=addrs, check_s=600)).request("GET", "/readyz")).code == "ok"
