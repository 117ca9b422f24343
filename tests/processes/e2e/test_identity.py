"""Real nodes: the directory lock, rejoining, and bootstrap after a total loss."""

import asyncio
import json
import signal
from typing import Any

import pytest

from tests.support.cluster import Cluster, NodeProcess, run_ticketing, wait_status
from tests.support.fixtures import MakeCluster, OpenSession
from tests.support.waiting import until_async
from tests.support.wire import SessionClosedError


def record(node: NodeProcess) -> dict[str, Any]:
    content: dict[str, Any] = json.loads((node.folder / "state" / "record.json").read_text())
    return content


async def test_second_process_in_a_directory_is_refused(cluster: Cluster) -> None:
    leader = await cluster.wait_healthy()
    before = record(leader)
    second = await asyncio.to_thread(
        run_ticketing, "node", "start", "--config", leader.config, folder=leader.folder
    )
    assert second.status == 1, second  # Not a configuration error: a later start may succeed.
    assert str(leader.folder / "state") in second.error
    assert str(leader.pid) in second.error
    assert "Traceback" not in second.error
    unnamed = await asyncio.to_thread(run_ticketing, "node", "start", folder=cluster.folder)
    assert unnamed.status == 2, unnamed
    assert "node-1, node-2, node-3" in unnamed.error
    assert await cluster.wait_healthy() is leader
    assert record(leader) == before


@pytest.mark.parametrize("end_it", [signal.SIGKILL, signal.SIGTERM], ids=["killed", "stopped"])
async def test_process_that_does_not_resume_gets_a_new_node_id(
    cluster: Cluster, end_it: signal.Signals
) -> None:
    leader = await cluster.wait_healthy()
    node = cluster.others(leader)[0]
    before = await wait_status(node)
    node.signal(end_it)
    status = await node.ended()
    assert status == (0 if end_it == signal.SIGTERM else -signal.SIGKILL)

    node.start("--no-resume")
    # The new process has no node id until it joins.
    seen = await wait_status(node)
    assert seen["node_id"] != before["node_id"]
    await cluster.wait_healthy()
    after = await wait_status(node)
    assert int(after["node_id"]) > max(int(member["node_id"]) for member in before["raft"]["members"])
    assert after["incarnation"] != before["incarnation"]
    assert after["domain"] == before["domain"]
    assert record(node)["node_id"] == after["node_id"]
    assert record(node)["domain"] == record(leader)["domain"]


async def test_no_rejoin_refuses_and_names_the_commands(cluster: Cluster) -> None:
    leader = await cluster.wait_healthy()
    node = cluster.others(leader)[0]
    before = record(node)
    node.kill()
    started = await asyncio.to_thread(
        run_ticketing, "node", "start", "--no-rejoin", "--config", node.config, folder=node.folder
    )
    assert started.status == 2, started
    assert "ticketing node start" in started.error
    assert "ticketing node replace" in started.error
    assert record(node) == before
    assert (await wait_status(leader))["serving"]


async def test_restarted_cluster_does_not_form_by_itself(cluster: Cluster, open_session: OpenSession) -> None:
    leader = await cluster.wait_healthy()
    session = await open_session(leader)
    assert (await session.acquire(b"seat", 0, 250)).what == "G"
    records = {node.place: record(node) for node in cluster.nodes}
    for node in cluster.nodes:
        node.kill()
    cluster.start()

    async def all_linked() -> bool:
        statuses = await asyncio.gather(*(node.status() for node in cluster.nodes))
        return all(status is not None and not status["links"]["missing"] for status in statuses)

    await until_async(all_linked, "the new processes are linked")
    for node in cluster.nodes:
        session = await open_session(node)
        assert session.leader is None
        assert session.banner.domain is None
        with pytest.raises(SessionClosedError, match="Enot_active"):
            await session.acquire(b"seat", 5, 5)

    async def all_wait_for_form() -> bool:
        statuses = await asyncio.gather(*(node.status() for node in cluster.nodes))
        return all(
            status is not None
            and (status["role"], status["node_id"], status["domain"]) == ("waiting", None, None)
            and "ticketing form" in status["membership"]["state"]
            for status in statuses
        )

    await until_async(all_wait_for_form, "status says what to do")
    assert {node.place: record(node) for node in cluster.nodes} == records


async def test_a_node_without_permit_waits_for_the_operator(
    make_cluster: MakeCluster, open_session: OpenSession
) -> None:
    cluster = make_cluster(options=["--no-permit"])
    cluster.start()
    session = await until_async(lambda: _try_open(open_session, cluster.nodes[0]), "the node listens")
    with pytest.raises(SessionClosedError, match="Enot_active"):
        await session.acquire(b"seat", 5, 5)
    status = await wait_status(cluster.nodes[0])
    assert status["role"] == "waiting"
    assert "ticketing form" in status["membership"]["state"]


async def _try_open(open_session: OpenSession, node: NodeProcess) -> Any:
    try:
        return await open_session(node)
    except OSError:
        return None


async def test_form_creates_a_domain_with_higher_tokens(cluster: Cluster, open_session: OpenSession) -> None:
    leader = await cluster.wait_healthy()
    session = await open_session(leader)
    held = await session.acquire(b"seat", 0, 250)
    lost = await wait_status(leader)
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    proposer = cluster.nodes[0]
    await wait_status(proposer)
    assert await proposer.admin_request("POST", "/v1/form", {"first": False}) == {"accepted": True}

    async def all_members() -> bool:
        statuses = await asyncio.gather(*(node.status() for node in cluster.nodes))
        return all(
            status is not None and status["domain"] not in (None, lost["domain"]) for status in statuses
        )

    await until_async(all_members, "all are members of the new domain")
    status = await wait_status(proposer)
    assert int(status["domain"].partition(".")[0]) > int(lost["domain"].partition(".")[0])
    assert int(status["locks"]["next_token"]) > held.token
    # The holder of the old 250 s lease may still be working.
    assert 240 < status["serves_in_s"] <= 250
    session = await open_session(proposer)
    assert (await session.acquire(b"seat", 0, 5)).what == "V"
