"""The guide and the OpenAPI document with curl, Node, Go, HAProxy and schemathesis."""

import json
import os
import re
import socket
import ssl
import subprocess
import sys

import pytest

from tests.frameworks.harness import PROJECT, examples
from tests.gateway.support import Api, certificates, gateway_process, program, queued

pytestmark = pytest.mark.process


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
    assert "Tested: 5" in run(api, *command, "-H", f"Authorization: Bearer {api.token}", cwd=tmp_path)


async def test_haproxy_example(cluster, tmp_path, key):
    ca, identity = certificates(tmp_path / "tls")
    (ca.parent / "balancer.pem").write_text("".join(path.read_text() for path in identity))
    (config,), options = (
        examples("http.md", language="haproxy"),
        ["--cert", identity[0], "--key", identity[1]],
    )
    with (
        gateway_process(cluster, *options) as (first, process),
        gateway_process(cluster, *options) as (second, _),
        socket.create_server(("127.0.0.1", 0)) as listener,
    ):
        for host, address in {
            10: f"fd@{listener.fileno()}",
            1: first.url.authority,
            2: second.url.authority,
        }.items():
            config = config.replace(f"10.0.0.{host}:8225", address)
        assert "10.0.0." not in config
        (ca.parent / "haproxy.cfg").write_text(config)
        api = Api(
            first.url.with_port(listener.getsockname()[1]), first.token, ssl.create_default_context(cafile=ca)
        )
        command = [program("haproxy"), "-db", "-n", "100", "-f", "haproxy.cfg"]
        with subprocess.Popen(command, cwd=ca.parent, pass_fds=[listener.fileno()]) as haproxy:  # noqa: ASYNC220
            try:
                grant = await api.ok("acquire", key=key, lease=250)
                async with api.raw(api.encode(key=key, wait=255)):
                    await queued(cluster, key, 1)
                await queued(cluster, key, 0)
                process.terminate()
                process.wait()
                for operation in ("extend", "extend", "release"):
                    await api.ok(operation, **grant)
            finally:
                haproxy.kill()
