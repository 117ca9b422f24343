"""A node raises its descriptor limit, derives its connection limit from it, and survives reaching it."""

import asyncio
import json
import os
import shutil
import time
from pathlib import Path

import pytest

from tests.support.cluster import NodeProcess, run_ticketing, wait_status
from tests.support.fixtures import MakeCluster, OpenSession
from tests.support.needs import missing
from tests.support.waiting import until, until_async
from tests.support.wire import SessionClosedError, WireSession
from ticketing.server.run import DESCRIPTORS_WANTED
from ticketing.server.service import DESCRIPTORS_RESERVED

pytestmark = [pytest.mark.process, pytest.mark.slow]

FEW = 128
CAPACITY = 96
"""The connection limit with `FEW` descriptors. A quarter is reserved for peers, files and the admin API."""
ATTEMPTS = 200
TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def limited(node: NodeProcess, soft: int, hard: int) -> None:
    if shutil.which("prlimit") is None:
        missing("limits are set by the command `prlimit` (util-linux)", optional=True)
    node.before = ("prlimit", f"--nofile={soft}:{hard}", "--")


def soft_limit(node: NodeProcess) -> int:
    lines = Path(f"/proc/{node.pid}/limits").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("Max open files")).split()[3])


def cpu_s(node: NodeProcess) -> float:
    fields = Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_S


async def try_connect(node: NodeProcess) -> WireSession | None:
    """Open a session, or return None if the node rejects it."""
    try:
        return await WireSession.open(node.client, node.client_token)
    except SessionClosedError, ConnectionResetError, TimeoutError:
        return None


async def test_descriptor_limit_is_raised_and_bounds_connections(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster(1)
    (node,) = cluster.nodes
    limited(node, 256, 4096)
    node.start()
    process = (await wait_status(node))["process"]
    assert soft_limit(node) == 4096 < DESCRIPTORS_WANTED
    assert process["client_connections_max"] == 4096 - DESCRIPTORS_RESERVED


async def test_node_at_its_descriptor_limit_keeps_its_peers_and_recovers(
    make_cluster: MakeCluster, open_session: OpenSession
) -> None:
    cluster = make_cluster()
    for node in cluster.nodes:
        limited(node, FEW, FEW)
    cluster.start()
    leader = await cluster.wait_healthy()
    before = await wait_status(leader)
    assert before["process"]["client_connections_max"] == CAPACITY
    session = await open_session(leader)
    held = await session.acquire(b"held", 0, 60)

    results = await asyncio.gather(*(try_connect(leader) for _ in range(ATTEMPTS)))
    accepted = [one for one in results if one is not None and one.is_open]
    try:
        assert len(accepted) == CAPACITY - 1
        spent_s, since = cpu_s(leader), time.monotonic()
        attempts = 0
        while time.monotonic() < since + 3:
            assert await try_connect(leader) is None
            attempts += 1
        assert attempts > 5
        assert (cpu_s(leader) - spent_s) / (time.monotonic() - since) < 0.5
        rejections = [line for line in leader.log.read_text().splitlines() if "descriptors" in line]
        assert 0 < len(rejections) < 35, "the log is rate limited"
        assert "held_back" in rejections[-1]

        status = await wait_status(leader)
        assert status["raft"]["term"] == before["raft"]["term"]
        assert status["links"]["missing"] == []
        assert (await session.extend(held.token, 60, b"held")).what == "X"
        ended = await asyncio.to_thread(
            run_ticketing, "doctor", "--config", cluster.folder, "-o", "json", folder=cluster.folder
        )
        found = [one for one in json.loads(ended.out)["findings"] if one["check"] == "limits"]
        assert all(one["verdict"] == "warn" and str(CAPACITY) in one["detail"] for one in found), found
        assert f"{CAPACITY} of {CAPACITY} on {leader.place}" in ended.out
    finally:
        for one in accepted:
            await one.close()
    fresh = await until_async(lambda: try_connect(leader), "the node accepts sessions again", within_s=5)
    assert (await fresh.release(held.token, b"held")).what == "R"
    await fresh.close()
    # A restarted peer can still connect.
    other = cluster.others(leader)[0]
    other.kill()
    await until(lambda: not other.running, "it is gone")
    other.start()
    await cluster.wait_healthy()
