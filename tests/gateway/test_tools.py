"""The guide and the OpenAPI document with curl, Node, Go and schemathesis."""

import asyncio
import json
import os
import re
import subprocess
import sys

import pytest

from tests.gateway.scripted import GRANT, scripted_gateways
from tests.gateway.support import Api, program
from tests.libraries.frameworks.harness import PROJECT
from tests.support.runbook import examples

pytestmark = pytest.mark.process


def run(api, *words, **options):
    env = os.environ | {"GATEWAY_URL": str(api.url), "CLIENT_TOKEN": api.token, "no_proxy": "*"}
    done = subprocess.run(words, env=env, capture_output=True, text=True, timeout=240, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_curl_example(api):
    program("curl")
    (script,), (shown,) = (examples("http.md", "Take a lock", kind) for kind in ("sh", "json"))
    for line, expected in zip(run(api, "sh", "-c", script).splitlines(), shown.splitlines(), strict=True):
        assert list(json.loads(line)) == list(json.loads(expected))


async def test_curl_example_with_retry_keeps_the_error_out_of_the_grant():
    program("curl")
    (sample,) = examples("http.md", language="sh")
    async with scripted_gateways() as script:
        script.faults = [429]
        api = Api(f"http://{script.addresses[0]}", "secret")
        await asyncio.to_thread(run, api, "sh", "-c", sample.replace("curl -", "curl --retry 1 -"))
    assert [json.loads(body) for _, body, _ in script.requests[2:]] == [GRANT, GRANT]


@pytest.mark.parametrize("command", ["node lock.mjs", "go run lock.go"])
async def test_program_example_repeats_only_a_refused_acquire(command):
    name, *words = command.split()
    async with scripted_gateways() as script:
        script.faults = [429, 504]
        api = Api(f"http://{script.addresses[0]}", "secret")
        with pytest.raises(AssertionError, match=r"504.*It failed"):
            await asyncio.to_thread(run, api, program(name), *words, cwd=PROJECT / "examples/http")
    assert [operation for operation, *_ in script.requests] == ["acquire", "acquire"]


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
