"""The leader is killed or stopped under load."""

import time

import pytest

from tests.processes.workload.load import under_load
from tests.support.cluster import Cluster
from tests.support.sampling import sample

NEXT_GRANT_S = 15.0
"""A timeout, not a latency goal. The benchmarks measure failover time."""


@pytest.mark.parametrize("trial", sample(range(3), [0]))
async def test_killed_leader_loses_no_delivered_grant(cluster: Cluster, trial: int) -> None:
    leader = await cluster.leader()
    async with under_load(cluster) as (workload, load):
        await workload.keep(5)
        await load.more(100)
        leader.kill()
        failed_at = time.monotonic()
        greatest = max(grant.token for grant in load.grants)

        grant = await load.granted_since(failed_at, NEXT_GRANT_S)
        assert grant.token > greatest
        await load.every_key_granted_since(failed_at, workload.profile.lease + NEXT_GRANT_S)
        await workload.assert_kept()
        await workload.release_kept()
        assert await cluster.leader() is not leader


@pytest.mark.parametrize("trial", sample(range(3), [0]))
async def test_stopped_leader_loses_no_delivered_grant(cluster: Cluster, trial: int) -> None:
    leader = await cluster.wait_healthy()
    async with under_load(cluster) as (workload, load):
        await workload.keep(5)
        await load.more(100)
        leader.terminate()
        failed_at = time.monotonic()
        greatest = max(grant.token for grant in load.grants)

        grant = await load.granted_since(failed_at, NEXT_GRANT_S)
        assert grant.token > greatest
        assert await leader.ended() == 0
        await load.more(50)
        await load.every_key_granted_since(failed_at, workload.profile.lease + NEXT_GRANT_S)
        await workload.assert_kept()
        await workload.release_kept()
