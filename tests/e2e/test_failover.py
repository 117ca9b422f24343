"""The leader is killed or stopped under load."""

from __future__ import annotations

import time

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.load import HeldLocks, Load, Sessions

NEXT_GRANT_S = 15.0
"""A timeout, not a latency goal. The benchmarks measure failover time."""


@pytest.mark.parametrize("trial", range(3))
async def test_killed_leader_loses_no_delivered_grant(cluster: Cluster, trial: int) -> None:
    leader = await cluster.leader()
    async with Sessions(cluster.addresses, cluster.token) as sessions, Load(sessions) as load:
        kept = HeldLocks(sessions)
        await kept.take(5)
        await load.more(100)
        leader.kill()
        failed_at = time.monotonic()
        greatest = max(grant.token for grant in load.grants)

        grant = await load.granted_since(failed_at, NEXT_GRANT_S)
        assert grant.token > greatest
        await load.every_key_granted_since(failed_at, load.lease + NEXT_GRANT_S)
        await kept.still_held()
        await kept.release_all()
        assert await cluster.leader() is not leader
    load.check_history()


@pytest.mark.parametrize("trial", range(3))
async def test_stopped_leader_loses_no_delivered_grant(cluster: Cluster, trial: int) -> None:
    leader = await cluster.wait_healthy()
    async with Sessions(cluster.addresses, cluster.token) as sessions, Load(sessions) as load:
        kept = HeldLocks(sessions)
        await kept.take(5)
        await load.more(100)
        leader.terminate()
        failed_at = time.monotonic()
        greatest = max(grant.token for grant in load.grants)

        grant = await load.granted_since(failed_at, NEXT_GRANT_S)
        assert grant.token > greatest
        assert await leader.ended() == 0
        await load.more(50)
        await load.every_key_granted_since(failed_at, load.lease + NEXT_GRANT_S)
        await kept.still_held()
        await kept.release_all()
    load.check_history()
