"""Two gateways on hosts of their own, the faults of the first, and callers. It needs root."""

import asyncio
import contextlib
import secrets
import time
from collections import Counter

import aiohttp

from tests.gateway.balancers import Site
from tests.support.cli_process import TIMEOUT_S, Ticketing
from tests.support.namespaces import CUT, network
from ticketing.operate.local.cluster import DevCluster

FRONT = "front"
"""The host of the nodes, the balancer and the callers."""
FIRST, SECOND = "first", "second"
_FIRST_PATHS = [(FRONT, FIRST), (FIRST, FRONT)]


class Hosts:
    def __init__(self, net, cluster):
        self._net, self._cluster = net, cluster
        self._site = Site(cluster.folder / "site", cluster.cluster.client_token)
        self._gateways = {}

    @contextlib.contextmanager
    def balancer(self, name):
        """Start the missing gateways and a new balancer. The calling thread moves to the balancer's host."""
        for host in {FIRST, SECOND} - set(self._gateways):
            self._start(host)
        addresses = [f"{self._net.address(host)}:8225" for host in (FIRST, SECOND)]
        with self._net.inside(FRONT), self._site.balancer(name, addresses) as api:
            yield api

    def restart(self):
        with self._gateways.pop(FIRST) as process:
            process.terminate()
            assert process.wait(TIMEOUT_S) == 0
        self._start(FIRST)

    def kill(self, host=FIRST):
        with self._gateways.pop(host) as process:
            process.kill()

    def cut_off(self):
        """Drop all packets, as a loss of power does. No connection is closed or refused."""
        self._net.rule(_FIRST_PATHS, CUT)

    def reconnect(self):
        self.kill()
        self._net.remove_rule(_FIRST_PATHS, CUT)

    def close(self):
        for host in list(self._gateways):
            self.kill(host)

    def _start(self, host):
        nodes = ",".join(node.spec.client for node in self._cluster.nodes)
        words = ["gateway", "--listen", f"{self._net.address(host)}:8225", *self._site.gateway_options]
        words += ["--addr", nodes.replace("127.0.0.1", self._net.address(FRONT))]
        with self._net.inside(host):
            self._gateways[host] = Ticketing(self._cluster.config).start(*words, stderr=None)
        assert self._gateways[host].stdout.readline(), "the gateway did not start"


@contextlib.contextmanager
def running_hosts():
    with network([FRONT, FIRST, SECOND]) as net, contextlib.ExitStack() as stack:
        with net.inside(FRONT):
            cluster = stack.enter_context(DevCluster(1, expose=True))
            cluster.wait_for(cluster.view, "the node")
        yield stack.enter_context(contextlib.closing(Hosts(net, cluster)))


class Callers:
    """Callers with the guide's timeouts. They repeat no request, so that only the balancer can save one."""

    def __init__(self, api, lease):
        self.running = True
        self.prefix = secrets.token_hex(4)
        self.rounds = Counter()
        """The finished extensions or sales of each key."""
        self.failures = []
        """The extensions and releases that failed, or that were confirmed only after the lease."""
        self._lease = lease
        self.session = aiohttp.ClientSession(
            api.url,
            headers={"Authorization": f"Bearer {api.token}"},
            connector=aiohttp.TCPConnector(ssl=api.tls),
        )

    async def call(self, operation, **body):
        """Return the status or a network error, and the body of a success."""
        try:
            async with (
                asyncio.timeout(body.get("wait", 0) + 15),
                self.session.post(f"/v1/{operation}", json=body) as response,
            ):
                await response.read()
                return response.status, await response.json() if response.ok else None
        except (TimeoutError, aiohttp.ClientError) as error:
            return error, None

    async def hold(self, key, every_s):
        """Keep one lock until the end."""
        sent_s = time.monotonic()
        status, grant = await self.call("acquire", key=self.prefix + key, wait=10, lease=self._lease)
        assert status == 200
        reply = grant
        while self.running:
            deadline_s = sent_s + reply["valid_ms"] / 1000
            await asyncio.sleep(sent_s + every_s - time.monotonic())
            sent_s = time.monotonic()
            status, reply = await self.call("extend", **grant)
            if status != 200 or time.monotonic() > deadline_s:
                self.failures.append(("extend", key, status))
                return
            self.rounds[key] += 1
        await self._release(grant)

    async def buy(self, key, hold_s):
        """Take and release a lock until the end. An acquire may fail."""
        while self.running:
            _, grant = await self.call("acquire", key=self.prefix + key, wait=2, lease=self._lease)
            await asyncio.sleep(hold_s)
            if grant:
                await self._release(grant)
                self.rounds[key] += 1

    async def _release(self, grant):
        status, _ = await self.call("release", **grant)
        if status not in (200, 410):  # A repeated release finds the key released.
            self.failures.append(("release", grant["key"], status))
