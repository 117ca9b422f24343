"""Interleaved credential and replacement commands on a real local cluster."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time

import pytest

from tests.support.cluster import environment
from ticketing.operate.local.processes import node_pid

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture
async def directory(make_cluster):
    cluster = make_cluster(options=["--tls"])
    cluster.start()
    await cluster.wait_healthy()
    yield cluster.folder
    for file in cluster.folder.rglob("node.toml"):
        if pid := node_pid(file.parent):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def run(directory, command, code=0):
    words = [sys.executable, "-m", "ticketing", *command.split(), "-o", "json"]
    result = subprocess.run(
        words,
        cwd=directory,
        env=environment(),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=90,
    )
    assert code in (None, result.returncode), result
    return json.loads((result.stdout.splitlines() or ["{}"])[-1])


def wait_until_healthy(directory):
    deadline = time.monotonic() + 60
    while (status := run(directory, "status", None))["faults"]:
        assert time.monotonic() < deadline, status


async def test_replacement_does_not_revive_revoked_credentials(directory):
    replace = "node replace --node 2 --yes"
    shutil.copy(directory / "client.toml", directory / "revoked.toml")
    run(directory, f"{replace} --start", 1)
    assert not (directory / "replacements").exists()

    # The second undo finds the directory that an interrupted undo leaves.
    prepared = run(directory, f"{replace} --no-wait")["folder"]
    shutil.copytree(prepared, directory / "saved/node")
    run(directory, f"{replace} --undo")
    shutil.move(directory / "saved/node", prepared)
    run(directory, f"{replace} --undo")

    for command in ("token add", "token remove --old --yes", "cert rotate --ca --yes", "node stop --node 2"):
        run(directory, command)
    run(directory, f"{replace} --start")
    wait_until_healthy(directory)
    run(directory, "node transfer-leader --to 2")
    run(directory, "acquire key --config revoked.toml", 8)
    run(directory, "acquire key --wait 10")

    run(directory, "token add --dir node-1")
    assert "credentials_differ" in [
        finding["code"] for finding in run(directory, "status --check", 9)["findings"]
    ]
    run(directory, "node stop --node 3")
    run(directory, "token add")
    run(directory, "token remove --old --yes", 9)
