"""What the samples for HAProxy and nginx pass on, repeat and verify."""

import re

import pytest

from tests.gateway.balancers import FILES, SAMPLES, Site
from tests.gateway.hosts import Callers
from tests.gateway.scripted import scripted_gateways
from tests.gateway.support import gateway_process, queued
from tests.support.certificates import make_authority
from ticketing.gateway.settings import GatewayLimits
from ticketing.protocol.fields import WAIT_MAX
from ticketing.server.shell.net.tls import server_context

pytestmark = pytest.mark.process
each_balancer = pytest.mark.parametrize("name", FILES)

BIND, CLIENT_TIMEOUT = "bind 10.0.0.10:8225 ssl crt balancer.pem", "timeout client 270s"
FRONTEND = f"frontend all\n mode http\n {BIND}\n {CLIENT_TIMEOUT}\n default_backend locks\n"
SPLIT = [(BIND, ""), (CLIENT_TIMEOUT, ""), ("listen locks", FRONTEND + "backend locks")]
each_layout = pytest.mark.parametrize(
    ("name", "changes"),
    [("nginx", []), ("HAProxy", []), ("HAProxy", SPLIT)],
    ids=["nginx", "HAProxy", "split"],
)


@pytest.fixture(scope="module")
def site(cluster, tmp_path_factory):
    return Site(tmp_path_factory.mktemp("site") / "tls", cluster.cluster.client_token)


@pytest.fixture(scope="module")
def gateways(cluster, site):
    with gateway_process(cluster, *site.gateway_options) as (api, _):
        yield [api.url.authority] * 2


@pytest.fixture
async def script(site):
    async with scripted_gateways(server_context(*site.identity)) as running:
        yield running


@each_balancer
def test_timeouts_fit_the_gateway(name):
    def seconds(pattern):
        return int(re.search(rf"(?:{pattern}) (\d+)s", (SAMPLES / FILES[name]).read_text())[1])

    assert seconds("timeout server|proxy_read_timeout") >= WAIT_MAX + 15
    assert seconds("pool-purge-delay|keepalive_timeout") < GatewayLimits().idle_s


@each_layout
async def test_caller_that_disconnects_leaves_the_queue(cluster, site, gateways, key, name, changes):
    with site.balancer(name, gateways, changes) as api:
        await api.ok("acquire", key=key, lease=250)
        async with api.raw(api.encode(key=key, wait=255)):
            await queued(cluster, key, 1)
        await queued(cluster, key, 0)


@each_layout
@pytest.mark.parametrize(
    ("operation", "fault"), [("extend", "silence"), ("extend", 504), ("release", "close"), ("watch", 503)]
)
async def test_safe_request_is_repeated_on_the_other_gateway(site, script, name, changes, operation, fault):
    script.faults = [fault]
    with site.balancer(name, script.addresses, changes) as api:
        await api.ok(operation, key="a")
    first, second, *_ = script.requests
    assert first[:2] == second[:2]
    assert first[2] != second[2]


@each_balancer
@pytest.mark.parametrize("fault", ["close", "silence", 503, 504])
async def test_acquire_that_has_arrived_is_not_repeated(site, script, name, fault):
    changes = [("270s", "2s")] if fault == "silence" else []
    with site.balancer(name, script.addresses, changes) as api:
        callers = Callers(api, lease=30)
        async with callers.session:
            for _ in script.addresses:  # Balancers have other rules for a connection that they reuse.
                await callers.call("inspect")
            script.faults = [fault]
            assert (await callers.call("acquire"))[0] != 200
    assert [operation for operation, *_ in script.requests].count("acquire") == 1


@each_balancer
async def test_holder_gets_through_after_both_gateways_have_failed(site, script, name):
    script.faults = [503, 503]
    with site.balancer(name, script.addresses) as api:
        await api.ok("extend")
        await api.ok("release")


@each_balancer
async def test_certificate_for_another_name_gets_no_request(site, script, name):
    with site.balancer(name, script.addresses, [("gateway.example", "other.example")]) as api:
        async with api.raw(api.encode(key="a")) as (reader, _):
            assert (await reader.readline()).split()[1] in (b"502", b"503")
    assert not script.requests


async def test_haproxy_asks_for_the_name_of_the_gateways_whatever_the_caller_asks_for(site):
    """HAProxy verifies the name that it sends as SNI. From 3.3 on, that is the caller's `Host` by default."""
    names, context = set(), server_context(*site.identity)
    context.sni_callback = lambda _connection, name, _context: names.add(name)
    async with scripted_gateways(context) as script:
        with site.balancer("HAProxy", script.addresses) as api:
            reply = await api.request("POST", "/v1/acquire", {"Host": "locks.example:8225"}, json={})
    assert reply.code == "ok"
    assert names - {None} == {"gateway.example"}  # Health checks send no name.


@each_balancer
async def test_certificate_with_two_intermediates_is_accepted(site, tmp_path, name):
    root = make_authority(tmp_path / "root")
    issuer = make_authority(tmp_path / "issuing", make_authority(tmp_path / "policy", root))
    files = issuer.issue("gateway", "gateway.example")
    async with scripted_gateways(server_context(files.certificate, files.key)) as script:
        with site.balancer(name, script.addresses, [(" ca.pem", f" {root.ca}")]) as api:
            await api.ok("acquire", key="a")
