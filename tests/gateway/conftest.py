import contextlib
import secrets
import socket

import pytest

from tests.gateway.support import Api, add_token, gateway_process
from tests.support.cli_process import TIMEOUT_S
from ticketing.gateway.service import serve
from ticketing.gateway.settings import GatewayLimits, GatewaySettings
from ticketing.operate.local.cluster import DevCluster


@pytest.fixture(scope="package")
def cluster():
    with DevCluster(1) as running:
        running.wait_for(running.view, "the node")
        yield running


@pytest.fixture(scope="package")
def billing(cluster):
    return add_token(cluster, "billing", "--prefix", "billing/")


@pytest.fixture(scope="package")
def api(cluster):
    with gateway_process(cluster) as (caller, _):
        yield caller


@pytest.fixture
def key():
    return secrets.token_hex(8)


@pytest.fixture
def events():
    return []


@pytest.fixture
async def start(events):
    """Start gateways on the test's loop. Without a cluster, they get an address that refuses connections."""

    async def start(
        cluster=None, identity=None, addrs=None, tls="off", allow_future=False, file=None, **limits
    ):
        addresses, token = (f"127.0.0.1:{closed.getsockname()[1]}",), "secret"
        if cluster is not None:
            addresses, token = tuple(node.spec.client for node in cluster.nodes), cluster.cluster.client_token
        if addrs is not None:
            addresses = addrs
        limits.setdefault("check_s", TIMEOUT_S)
        settings = GatewaySettings(
            "127.0.0.1:0", addresses, tls, identity, GatewayLimits(**limits), allow_future, file
        )
        url = await stack.enter_async_context(
            serve(settings, lambda _, event, **fields: events.append(event))
        )
        return Api(url, token)

    async with contextlib.AsyncExitStack() as stack:
        closed = stack.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        yield start
    assert "request failed" not in events
