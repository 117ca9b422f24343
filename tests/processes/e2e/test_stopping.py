"""Real nodes stop one at a time, and keep a majority unless they are forced."""

import asyncio
import time

import pytest

from tests.processes.workload.load import under_load
from tests.support.cluster import Cluster, NodeProcess, wait_status
from tests.support.fixtures import MakeCluster
from tests.support.waiting import until_async


@pytest.mark.parametrize("options", [(), ("--no-resume",)])
async def test_rolling_restart_loses_no_lock(cluster: Cluster, options: tuple[str, ...]) -> None:
    await cluster.wait_healthy()
    async with under_load(cluster, workers=4) as (workload, load):
        for node in cluster.nodes:
            await workload.keep(3)
            await load.more()
            node.terminate()
            assert await node.ended() == 0
            node.start(*options)
            await cluster.wait_healthy()
        greatest = max(grant.token for grant in load.grants)
        await load.more()
        assert max(grant.token for grant in load.grants) > greatest
        await workload.assert_kept()
        await workload.release_kept()
    node_ids = {(await wait_status(node))["node_id"] for node in cluster.nodes}
    assert node_ids == {"1", "2", "3"} if not options else node_ids.isdisjoint({"1", "2", "3"})


@pytest.mark.parametrize("resume", [True, False])
async def test_simultaneous_restart_loses_no_lock(make_cluster: MakeCluster, resume: bool) -> None:
    cluster = make_cluster()
    for node in cluster.nodes if not resume else ():
        node.config.write_text(
            node.config.read_text().replace("# resume_within_s = 900", "resume_within_s = 0")
        )
    cluster.start()
    await cluster.wait_healthy()
    async with under_load(cluster, workers=0) as (workload, _):
        await workload.keep(3)

        async def restart(node: NodeProcess) -> None:
            assert await node.ended(25) == 0
            assert ("Saved the state" if resume else "stop approved") in node.log_tail()
            node.start()

        for node in cluster.nodes:
            node.terminate()
        await asyncio.gather(*map(restart, cluster.nodes))
        await cluster.wait_healthy()
        await workload.assert_kept()
        await workload.release_kept()


async def stopped_serving(node: NodeProcess) -> bool:
    status = await node.status()
    return status is not None and not status["serving"]


async def stop_refused(node: NodeProcess) -> bool:
    status = await node.status()
    return status is not None and "would remain" in status["membership"]["state"]


async def test_needed_voter_runs_until_the_stop_timeout(
    make_cluster: MakeCluster,
) -> None:
    cluster = make_cluster()
    stop_wait_s = 3
    for node in cluster.nodes:
        settings = node.config.read_text()
        assert "# stop_wait_s = 25" in settings
        node.config.write_text(settings.replace("# stop_wait_s = 25", f"stop_wait_s = {stop_wait_s}"))
    cluster.start()
    leader = await cluster.wait_healthy()
    dead, stopping = cluster.others(leader)
    async with under_load(cluster, workers=2, wait=1) as (_, load):
        dead.kill()
        signalled_s = time.monotonic()
        stopping.terminate()
        await until_async(lambda: stop_refused(stopping), "the stop is refused")
        await load.more(5)  # Grants continue because the node has not stopped.
    assert await stopping.ended(stop_wait_s + 5) == 0
    assert time.monotonic() - signalled_s >= stop_wait_s
    assert "ticketing status" in stopping.log_tail()
    await until_async(lambda: stopped_serving(leader), "the survivor stops serving")


async def test_second_signal_stops_at_once(cluster: Cluster) -> None:
    leader = await cluster.wait_healthy()
    dead, stopping = cluster.others(leader)
    dead.kill()
    stopping.terminate()
    await until_async(lambda: stop_refused(stopping), "the stop is refused")
    stopping.terminate()
    assert await stopping.ended(3) == 0


async def test_second_voter_waits_for_the_first_to_rejoin(
    cluster: Cluster,
) -> None:
    leader = await cluster.wait_healthy()
    first, second = cluster.others(leader)
    first.terminate()
    assert await first.ended() == 0
    second.terminate()
    await until_async(lambda: stop_refused(second), "the stop is refused")
    first.start()
    assert await second.ended(20) == 0
    assert (await wait_status(leader))["serving"]
    second.start()
    await cluster.wait_healthy()


async def test_exit_status_requests_a_restart(cluster: Cluster) -> None:
    """A supervisor restarts the node after `node restart --supervised`, but not after `node stop`."""
    leader = await cluster.wait_healthy()
    for node, body, status in (
        (cluster.others(leader)[0], {"again": True}, 13),
        (cluster.others(leader)[1], {}, 0),
    ):
        answer = await node.admin_request("POST", "/v1/leave", body)
        assert answer == {"leave": True, "stopping": True}
        assert await node.ended() == status
        node.start()
        await cluster.wait_healthy()
