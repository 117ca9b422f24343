"""The guide and the OpenAPI document with curl, Node, Go, HAProxy, nginx and schemathesis."""

import contextlib
import json
import os
import re
import socket
import ssl
import subprocess
import sys

import pytest

from tests.gateway.support import Api, certificates, gateway_process, program, queued
from tests.libraries.frameworks.harness import PROJECT
from tests.support.runbook import examples
from ticketing.protocol.fields import WAIT_MAX

pytestmark = pytest.mark.process

NGINX_MAIN = """
daemon off; pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
    include nginx.conf;
}
"""


def run(api, *words, **options):
    env = os.environ | {"GATEWAY_URL": str(api.url), "CLIENT_TOKEN": api.token, "no_proxy": "*"}
    done = subprocess.run(words, env=env, capture_output=True, text=True, timeout=240, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_curl_example(api):
    program("curl")
    (script,), (shown,) = examples("http.md", language="sh"), examples("http.md", language="json")
    for line, expected in zip(run(api, "sh", "-c", script).splitlines(), shown.splitlines(), strict=True):
        assert list(json.loads(line)) == list(json.loads(expected))


@pytest.mark.parametrize("command", ["node lock.mjs", "go run lock.go"])
async def test_program_example(api, command):
    name, *words = command.split()
    printed = re.fullmatch(
        r"token (\d+), \d+ s left\n", run(api, program(name), *words, cwd=PROJECT / "examples/http")
    )
    assert await api.code("release", key="stock/42", token=printed[1]) == "not_held"


def test_gateway_matches_its_document(api, tmp_path):
    (tmp_path / "schemathesis.toml").write_text(
        f'hooks = "{PROJECT}/tests/gateway/schemathesis_hooks.py"\n'
        # JSON Schema cannot count a key's bytes or compare two fields, so a valid body can get 400.
        '[checks.positive_data_acceptance]\nexpected-statuses = ["200", "400", "409", "410", "423"]\n'
    )
    options = [
        "--checks=all",
        "--max-examples=25",
        "--generation-deterministic",
        "--suppress-health-check=all",
    ]
    command = [sys.executable, "-m", "schemathesis.cli", "run", f"{api.url}/openapi.json", *options]
    assert "Tested: 7" in run(api, *command, "-H", f"Authorization: Bearer {api.token}", cwd=tmp_path)


@contextlib.asynccontextmanager
async def balanced(cluster, home, example, changes=()):
    """Run an example's balancer in front of two gateways. Yield its API and the first gateway's process."""
    ca, identity = certificates(home, "gateway.example")
    folder, options = ca.parent, ["--cert", identity[0], "--key", identity[1]]
    (folder / "balancer.pem").write_text("".join(path.read_text() for path in identity))
    config = (PROJECT / "examples/http" / example).read_text()
    with (
        gateway_process(cluster, *options) as (first, process),
        gateway_process(cluster, *options) as (second, _),
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        descriptor, port = listener.fileno(), listener.getsockname()[1]
        if example == "nginx.conf":
            # nginx takes over the sockets that this variable lists, as in its own binary upgrade.
            own, env = f"127.0.0.1:{port}", os.environ | {"NGINX": f"{descriptor};"}
            (folder / "main.conf").write_text(NGINX_MAIN)
            command = [program("nginx"), "-e", "stderr", "-p", folder, "-c", "main.conf"]
            listener.setblocking(False)
        else:
            own, env, command = (
                f"fd@{descriptor}",
                None,
                [program("haproxy"), "-db", "-n", "100", "-f", example],
            )
        addresses = {10: own, 1: first.url.authority, 2: second.url.authority}
        for old, new in (*((f"10.0.0.{host}:8225", to) for host, to in addresses.items()), *changes):
            assert old in config
            config = config.replace(old, new)
        assert "10.0.0." not in config
        (folder / example).write_text(config)
        with subprocess.Popen(command, cwd=folder, env=env, pass_fds=[descriptor]) as balancer:  # noqa: ASYNC220
            try:
                yield (
                    Api(first.url.with_port(port), first.token, ssl.create_default_context(cafile=ca)),
                    process,
                )
            finally:
                balancer.terminate()


@pytest.mark.parametrize("example", ["haproxy.cfg", "nginx.conf"])
async def test_balancer_passes_on_disconnects_and_survives_a_gateway(cluster, tmp_path, key, example):
    (timeout_s,) = re.findall(
        r"(?:timeout server|proxy_read_timeout) (\d+)s", (PROJECT / "examples/http" / example).read_text()
    )
    assert int(timeout_s) >= WAIT_MAX + 15
    async with balanced(cluster, tmp_path / "tls", example) as (api, process):
        grant = await api.ok("acquire", key=key, lease=250)
        async with api.raw(api.encode(key=key, wait=255)):
            await queued(cluster, key, 1)
        await queued(cluster, key, 0)
        process.terminate()
        process.wait()
        for operation in ("extend", "extend", "release"):
            await api.ok(operation, **grant)
        for _ in range(2):
            await api.ok("release", **await api.ok("acquire", key=key, wait=0))


async def test_timeouts_in_nginx_mark_no_gateway_as_down(cluster, tmp_path, key):
    async with balanced(cluster, tmp_path / "tls", "nginx.conf", [("270s", "2s")]) as (api, _):
        grant = await api.ok("acquire", key=key, lease=250)
        wait = api.encode(key=key, wait=90)
        async with api.raw(wait) as (first, _), api.raw(wait) as (second, _):
            assert [(await each.readline()).split()[1] for each in (first, second)] == [b"504"] * 2
        await api.ok("extend", **grant)
