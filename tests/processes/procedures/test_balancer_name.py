"""A client verifies the nodes through a further name of their certificates, as behind a load balancer."""

import asyncio
import ssl

import pytest

from tests.support.cluster import run_ticketing
from tests.support.proxy import Proxy
from ticketing.operate.config.edit import set_values

pytestmark = [pytest.mark.process, pytest.mark.slow]

BALANCER = "127.0.0.9"


async def command(cluster, line):
    return await asyncio.to_thread(run_ticketing, *line.split(), folder=cluster.folder, within_s=90)


async def verifies_as(cluster, name):
    """Return whether each node passes a TLS handshake under a DNS name."""
    context, results = ssl.create_default_context(cafile=cluster.folder / "ca/ca.pem"), []
    for node in cluster.nodes:
        host, _, port = node.client.rpartition(":")
        try:
            _, writer = await asyncio.open_connection(host, port, ssl=context, server_hostname=name)
        except ssl.SSLCertVerificationError:
            results.append(False)
        else:
            writer.transport.abort()
            results.append(True)
    return results


async def test_a_client_connects_through_a_name_until_it_is_removed(make_cluster):
    cluster = make_cluster(options=["--tls", "--cert-name", BALANCER])
    cluster.start()
    proxy = Proxy((await cluster.wait_healthy()).client)
    await proxy.start(BALANCER)
    try:
        set_values(cluster.folder / "client.toml", {"addrs": [proxy.address]})
        assert (await command(cluster, "acquire first")).status == 0
        assert await verifies_as(cluster, "locks.example") == [False] * 3

        assert (await command(cluster, "cert rotate --add-name locks.example")).status == 0
        assert await verifies_as(cluster, "locks.example") == [True] * 3
        assert (await command(cluster, "acquire second")).status == 0

        assert (await command(cluster, f"cert rotate --remove-name {BALANCER}")).status == 0
        refused = await command(cluster, "acquire third")
        assert (refused.status != 0, BALANCER in refused.error, "certificate" in refused.error) == (
            True,
        ) * 3, refused
        assert await verifies_as(cluster, "locks.example") == [True] * 3
    finally:
        await proxy.stop()
