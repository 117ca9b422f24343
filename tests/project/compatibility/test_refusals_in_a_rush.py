"""A Go handler that only checks its context also works where the leader refuses callers early.

`TESTS_RELEASE=COMMIT` runs it with that commit's node and library instead of this checkout's.
"""

import asyncio
import subprocess
from pathlib import Path

import pytest

from tests.conformance.server import Server
from tests.project.compatibility.builds import build, source
from tests.support.cluster import environment

pytestmark = [pytest.mark.slow, pytest.mark.process]


@pytest.fixture(scope="module")
def sell(tmp_path_factory):
    command = build(Path(__file__).with_name("refused_buyers.go"), tmp_path_factory.mktemp("shop"))

    def run(config, buyers):
        variables = environment(TICKETING_CONFIG=str(config))
        done = subprocess.run(
            [*command, str(buyers)], env=variables, capture_output=True, text=True, timeout=100, check=False
        )
        assert done.returncode == 0, done.stderr[-3000:]

    return run


async def test_a_refusal_waits_for_the_contexts_deadline(sell, tmp_path):
    server = Server(answers=lambda request: request.answer("F"))
    await server.start()
    try:
        (tmp_path / "client.toml").write_text(f'addrs = ["{server.address}"]\n')
        await asyncio.to_thread(sell, tmp_path / "client.toml", 3)
    finally:
        await server.stop()
    assert server.log


async def test_no_buyer_gets_500_from_a_node_that_refuses_in_a_rush(sell, make_cluster):
    cluster = make_cluster(1, program=source("ticketing"))
    config = cluster.nodes[0].config
    before, _, after = config.read_text().partition("\n[limits]\n")
    config.write_text(f"{before}\n[limits]\nrefuse_in_rush = true\n{after}")
    cluster.start()
    await cluster.leader()
    await asyncio.to_thread(sell, cluster.folder / "client.toml", 7500)
