"""The published client, unmodified, against our nodes."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.cluster import Cluster, environment, wait_status
from tests.support.fixtures import MakeCluster
from tests.support.sampling import sample

JOB = Path(__file__).with_name("published_client_job.py")
STALL_S = 60
"""The job fails after this long without output. Its total duration is not limited."""


async def run_job(published: Path, cluster: Cluster, pairs: int) -> dict[str, Any]:
    """Run the job with only the published client on its path. `leads` counts the terms that began meanwhile."""
    before = await term(cluster)
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, str(JOB), ",".join(cluster.addresses), str(pairs)),
        cwd=published,
        env=environment(PYTHONPATH=str(published), PYTHONSAFEPATH="1", JOB_TOKEN=cluster.token),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    assert process.stdout is not None
    lines: list[bytes] = []
    try:
        while True:
            async with asyncio.timeout(STALL_S):
                line = await process.stdout.readline()
            if not line:
                break
            lines.append(line)
        await process.wait()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    assert process.returncode == 0, b"".join(lines[-40:]).decode()
    report: dict[str, Any] = json.loads(lines[-1])
    assert Path(report["client"]).is_relative_to(published), report
    return report | {"leads": await term(cluster) - before}


async def term(cluster: Cluster) -> int:
    return int((await wait_status(await cluster.leader()))["raft"]["term"])


def check(report: dict[str, Any], pairs: int) -> None:
    assert report["pairs"] == 4 * pairs
    assert report["contended"] > pairs // 10, report
    assert report["overlaps"] == 0, report
    for name in ("counters_right", "tokens_unique", "tokens_rising"):
        assert report[name], report
    # A busy machine can cause an election. That resets the queue order, and a retried release may find its key
    # already free.
    if not report["leads"]:
        assert report["not_released"] == 0, report
        assert report["in_order"], report


@pytest.mark.parametrize("pairs", sample([1_000, 10_000], [1_000]))
async def test_published_client_works_on_three_nodes(published: Path, cluster: Cluster, pairs: int) -> None:
    await cluster.wait_healthy()
    check(await run_job(published, cluster, pairs), pairs)


async def test_published_client_works_on_a_standalone_node(
    published: Path, make_cluster: MakeCluster
) -> None:
    cluster = make_cluster(1)
    cluster.start()
    await cluster.leader()
    check(await run_job(published, cluster, 1_000), 1_000)
