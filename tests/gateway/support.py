"""Gateways and HTTP callers for the tests."""

import asyncio
import contextlib
import json
import shutil
import time
from typing import NamedTuple

import aiohttp
from yarl import URL

from tests.support.cli_process import TIMEOUT_S, Ticketing
from tests.support.needs import missing
from tests.support.waiting import eventually
from ticketing.operate.api_client.client import call_all
from ticketing.operate.config.directory.create import make_cluster, write_cluster
from ticketing.server.node.settings import NodeSpec


class Reply(NamedTuple):
    code: str
    """The problem's code, or `ok`."""
    body: dict


class Api:
    def __init__(self, url, token, tls=None):
        self.url, self.token, self.tls = URL(url), token, tls

    def using(self, token):
        return Api(self.url, token, self.tls)

    async def request(self, method, path, headers=(), **options):
        bearer = {} if self.token is None else {"Authorization": f"Bearer {self.token}"}
        async with (
            aiohttp.ClientSession(self.url, headers=bearer | dict(headers)) as session,
            asyncio.timeout(TIMEOUT_S),
            session.request(method, path, ssl=self.tls or True, **options) as response,
        ):
            body = await response.json(
                content_type="application/json" if response.ok else "application/problem+json"
            )
        assert response.ok or body["status"] == response.status
        return Reply("ok" if response.ok else body["code"], body)

    async def post(self, operation, **fields):
        return await self.request("POST", f"/v1/{operation}", json=fields)

    async def code(self, operation, **fields):
        return (await self.post(operation, **fields)).code

    async def ok(self, operation, **fields):
        reply = await self.post(operation, **fields)
        assert reply.code == "ok", reply
        return reply.body

    def head(self, *headers):
        lines = ["POST /v1/acquire HTTP/1.1", "Host: x", "Content-Type: application/json"]
        return "\r\n".join([*lines, f"Authorization: Bearer {self.token}", *headers, "", ""]).encode()

    def encode(self, **fields):
        body = json.dumps(fields).encode()
        return self.head(f"Content-Length: {len(body)}") + body

    @contextlib.asynccontextmanager
    async def raw(self, data=b""):
        reader, writer = await asyncio.open_connection(self.url.host, self.url.port, ssl=self.tls)
        try:
            writer.write(data)
            async with asyncio.timeout(TIMEOUT_S):
                yield reader, writer
        finally:
            writer.transport.abort()
            await asyncio.sleep(0)


def waiting(cluster, key):
    replies = call_all(cluster.access(), f"/v1/locks/{key}")
    return max((reply.body["waiting"] for reply in replies if reply.body), default=None)


async def queued(cluster, key, count):
    await eventually(lambda: asyncio.to_thread(waiting, cluster, key), count)


def add_token(cluster, name, *options):
    file = cluster.folder / name
    Ticketing(cluster.config).ok(
        "token", "add", "--dir", cluster.home, "--name", name, "--out", file, *options
    )
    return file.read_text().strip()


def certificates(home, name="127.0.0.1"):
    """Return a new CA's file, and a certificate and key for 127.0.0.1 and `name`."""
    node = NodeSpec("node-1", "127.0.0.1:5225", "", f"{name}:7225")
    write_cluster(make_cluster([node], tls=True, now_ms=int(time.time() * 1000)), home)
    return home / "ca/ca.pem", (home / "node-1/tls/node.pem", home / "node-1/tls/node.key")


def program(name):
    return shutil.which(name) or shutil.which(name, path="/usr/sbin") or missing(f"this test needs {name}")


@contextlib.contextmanager
def gateway_process(cluster, *options, **popen):
    """Run the real command. Its client.toml contains a full token."""
    log = cluster.folder / "gateway.log"
    words = ["gateway", "--json", "--listen", "127.0.0.1:0", *options]
    with log.open("a") as stderr, Ticketing(cluster.config).start(*words, stderr=stderr, **popen) as process:
        try:
            line = process.stdout.readline()
            assert line, log.read_text()
            yield Api(json.loads(line)["url"], cluster.cluster.client_token), process
            process.terminate()
            assert process.wait(TIMEOUT_S) == 0
        finally:
            process.kill()
    assert "Traceback" not in log.read_text()
    assert cluster.cluster.client_token not in log.read_text()
