"""Leases keep their expiry time through client, leader and voter failures."""

import asyncio
import time

from tests.processes.workload.load import under_load
from tests.support.cluster import Cluster
from tests.support.fixtures import OpenSession
from tests.support.wire import Response, WireSession

LATE_S = 2.0
"""Tolerance for the 0.2 % safety margin, an election and a busy machine. A restarted lease would exceed it."""


async def queue_behind(session: WireSession, key: bytes, wait: int) -> asyncio.Future[Response]:
    """Check that the key is held, then queue for it."""
    assert (await session.acquire(key, 0, 5)).what == "T"
    return session.acquire(key, wait, 5)


async def test_dead_client_loses_its_waiters_at_once_and_its_locks_at_expiry(
    cluster: Cluster, open_session: OpenSession
) -> None:
    leader = await cluster.wait_healthy()
    dying, living = await open_session(leader), await open_session(leader)
    sent_at = time.monotonic()
    held = await dying.acquire(b"seat", 0, 2)
    dying.acquire(b"seat", 60, 250)
    await queue_behind(dying, b"seat", 60)
    granted = await queue_behind(living, b"seat", 60)
    await dying.close()
    response = await granted
    assert response.what == "G"
    assert response.token == held.token + 1, "nobody was granted in between"
    assert sent_at + 2 <= response.at <= held.at + 2 + LATE_S


async def test_new_leader_keeps_the_expiry_time(cluster: Cluster, open_session: OpenSession) -> None:
    leader = await cluster.wait_healthy()
    lease = 5
    session = await open_session(leader)
    sent_at = time.monotonic()
    held = await session.acquire(b"seat", 0, lease)
    await asyncio.sleep(lease / 2)  # Half of the lease must elapse.
    leader.kill()
    new = await cluster.leader()
    granted = await queue_behind(await open_session(new), b"seat", 60)
    response = await granted
    assert response.what == "G"
    assert response.token > held.token
    assert sent_at + lease <= response.at <= held.at + lease + LATE_S


async def test_leader_restored_from_a_snapshot_keeps_all_locks_and_expiry_times(
    cluster: Cluster, open_session: OpenSession
) -> None:
    leader = await cluster.wait_healthy()
    lease = 16
    async with under_load(cluster, workers=0) as (workload, _):
        await workload.keep(5_000)
        session = await open_session(leader)
        sent_at = time.monotonic()
        held = await session.acquire(b"seat", 0, lease)
        for node in [*cluster.others(leader), leader]:
            node.kill()
            node.start()
            await cluster.wait_healthy()
        # Every node now knows the grants only from a snapshot.
        replaced_s = time.monotonic() - sent_at
        assert replaced_s < lease, "the machine is too slow for this test"
        granted = await queue_behind(await open_session(await cluster.leader()), b"seat", 60)
        response = await granted
        # Afterwards, because thousands of calls could use up the rest of the seat's lease.
        await workload.assert_kept()
        await workload.release_kept()
    assert response.what == "G"
    assert response.token > held.token
    assert sent_at + lease <= response.at <= held.at + lease + LATE_S + replaced_s * 0.002
