"""Programs that follow the last release's manual still work.

Each file in `programs` exits with 0 if it got what its author expected.
`TESTS_RELEASE=COMMIT` runs them with that commit's node and libraries instead of this checkout's.
"""

import asyncio
import subprocess
from pathlib import Path

import pytest

from tests.project.compatibility.builds import build, source
from tests.support.cluster import environment
from tests.support.proxy import Proxy

pytestmark = [pytest.mark.slow, pytest.mark.process]

PROGRAMS = sorted(Path(__file__).with_name("programs").glob("*.*"))
ONE_WAY_S = 0.15


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.name)
async def test_program(program, make_cluster, tmp_path):
    package = source("ticketing")
    command, cluster = build(program, tmp_path), make_cluster(1, program=package)
    cluster.start()
    node = await cluster.leader()
    distant = Proxy(node.client, delay_s=ONE_WAY_S)
    await distant.start()
    variables = environment(
        PYTHONPATH=str(package),
        TICKETING_CONFIG=str(cluster.folder / "client.toml"),
        ADDRESS=node.client,
        DISTANT_ADDRESS=distant.address,
        CLIENT_TOKEN=cluster.token,
    )
    try:
        done = await asyncio.to_thread(
            subprocess.run, command, env=variables, capture_output=True, text=True, timeout=100
        )
    finally:
        await distant.stop()
    assert done.returncode == 0, done.stderr[-3000:]
