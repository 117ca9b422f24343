"""The admin API of a cluster of real processes."""

import asyncio
import json
import os
import shutil
from functools import partial
from typing import Any

from tests.support.cluster import Cluster, NodeProcess
from tests.support.fixtures import MakeCluster, OpenSession
from tests.support.raw_http import EventReader, request, request_raw
from tests.support.waiting import until_async
from ticketing.server.node.state_files import REPLACE


async def get(node: NodeProcess, path: str) -> Any:
    status, response = await request(node.admin, "GET", path, token=node.admin_token)
    assert status == 200, response
    return response


async def command(node: NodeProcess, method: str, path: str, **body: object) -> tuple[int, Any]:
    return await request(node.admin, method, path, body, token=node.admin_token)


async def test_lock_routes_and_follower_redirects(cluster: Cluster, open_session: OpenSession) -> None:
    leader = await cluster.wait_healthy()
    follower = cluster.others(leader)[0]
    session = await open_session(leader)
    for number in range(5):
        granted = await session.acquire(b"seat/%d" % number, wait=5, lease=60)
        assert granted.what == "G"
    waiting = session.acquire(b"seat/4", wait=60, lease=60)
    for node in cluster.nodes:
        page = await until_async(partial(_all_listed, node), "every node knows the holders")
        assert [lock["key"] for lock in page["locks"]] == [f"seat/{number}" for number in range(5)]
    detail = await get(leader, "/v1/locks/seat%2F4")
    assert detail["waiting"] == 1
    status, response = await request(follower.admin, "GET", "/v1/locks/seat%2F4", token=follower.admin_token)
    assert (status, response["error"]["code"]) == (421, "not_leader")
    assert response["error"]["leader"]["admin"] == leader.admin
    token = detail["lock"]["token"]
    path = "/v1/locks/seat%2F4/revoke"
    status, response = await command(leader, "POST", path, token=token, reason="holder hangs", id="one")
    assert (status, response["revoked"]) == (200, True)
    assert (await waiting).what == "G"
    for node in cluster.nodes:
        await node.logged("lock revoked")


async def _all_listed(node: NodeProcess) -> Any:
    page = await get(node, "/v1/locks?prefix=seat")
    return page if len(page["locks"]) == 5 else None


async def test_revoke_repeated_on_the_next_leader_acts_once(
    cluster: Cluster, open_session: OpenSession
) -> None:
    leader = await cluster.wait_healthy()
    session = await open_session(leader)
    granted = await session.acquire(b"k", wait=5, lease=200)
    body = {"token": str(granted.token), "reason": "x", "id": "same"}
    assert (await command(leader, "POST", "/v1/locks/k/revoke", **body))[1]["revoked"] is True
    status, _ = await command(leader, "POST", "/v1/transfer", to=None)
    assert status == 200
    others = cluster.others(leader)
    second = await cluster.leader()
    await until_async(lambda: _other_leads(cluster, leader), "leadership moves")
    second = await cluster.leader()
    assert second in others
    status, response = await command(second, "POST", "/v1/locks/k/revoke", **body)
    assert (status, response) == (200, {"revoked": None, "repeated": True})


async def _other_leads(cluster: Cluster, former: NodeProcess) -> bool:
    return await cluster.leader() is not former


async def test_metrics_and_events_report_a_failover(cluster: Cluster, open_session: OpenSession) -> None:
    leader = await cluster.wait_healthy()
    watched = cluster.others(leader)[0]
    reader = await EventReader.follow(watched.admin, "?kinds=leader,member", token=watched.admin_token)
    session = await open_session(leader)
    await session.acquire(b"k", wait=5, lease=60)
    _, _, content = await request_raw(leader.admin, "GET", "/metrics", token=leader.admin_token)
    metrics = dict(line.rsplit(" ", 1) for line in content.decode().splitlines() if line[:1] != "#")
    assert float(metrics["ticketing_serving"]) == 1
    assert float(metrics["ticketing_redundancy"]) == 1
    assert float(metrics['ticketing_lock_events_total{event="granted"}']) == 1
    assert float(metrics["ticketing_clock_gate_open"]) == 1
    assert sum(name.startswith("ticketing_member_lag_entries") for name in metrics) == 3
    leader.kill()
    seen: list[Any] = []

    def new_leader_reported() -> bool:
        leads = [event["leader"] for event in seen if event["kind"] == "leader" and event["leader"]]
        lost = any(event.get("redundancy") == 0 for event in seen)
        return lost and bool(leads) and leads[-1]["place"] != leader.place

    async with asyncio.timeout(15):
        while not new_leader_reported():
            seen += [line for line in await reader.lines() if line is not None]
    reader.close()


async def test_running_node_is_replaced_from_another_directory(cluster: Cluster) -> None:
    leader = await cluster.wait_healthy()
    old = cluster.others(leader)[0]
    status, response = await command(
        leader, "POST", f"/v1/members/{old.place}/replace", reason="disk broken", id="replace-1"
    )
    assert status == 200, response
    change = response["change"]
    assert (change["state"], change["command_id"]) == ("announced", "replace-1")
    assert (await get(leader, "/v1/members"))["changes"] == [change]
    fresh = _replacement_node(cluster, old, {"command_id": "replace-1", "who": "ops", "why": "disk broken"})
    fresh.start()
    try:
        assert await old.ended(30) == 12
        new = await until_async(lambda: _voter(leader, old.place, fresh), "the new process is a voter", 30)
        assert int(new["node_id"]) == 4
        assert not (fresh.folder / "state" / REPLACE).exists()
        # A completed replacement cannot be undone.
        status, response = await command(leader, "DELETE", f"/v1/members/{old.place}/replace")
        assert (status, response["error"]["code"]) == (409, "no_undo")
    finally:
        fresh.end()


def _replacement_node(cluster: Cluster, old: NodeProcess, command: dict) -> NodeProcess:
    """Prepare a directory with the same node name, new addresses, no permit and the operator's command."""
    folder = cluster.folder / "spare"
    shutil.copytree(old.folder, folder, ignore=shutil.ignore_patterns("state", "node.log"))
    (folder / "state").mkdir(mode=0o700)
    (folder / "state" / REPLACE).write_text(json.dumps(command))
    text = (folder / "node.toml").read_text()
    for address in (old.client, old.peer, old.admin):
        host, _, port = address.rpartition(":")
        text = text.replace(f'"{address}"', f'"{host}:{int(port) + 500}"')
    (folder / "node.toml").write_text(text)
    os.chmod(folder / "node.toml", 0o600)  # noqa: PTH101
    return NodeProcess(folder)


async def _voter(leader: NodeProcess, place: str, fresh: NodeProcess) -> Any:
    members = await get(leader, "/v1/members")
    if members["changes"]:
        return None
    for member in members["members"]:
        if member["place"] == place and member["role"] == "voter" and member["admin"] == fresh.admin:
            return member
    return None


async def test_only_one_of_three_nodes_may_stop(cluster: Cluster) -> None:
    leader = await cluster.wait_healthy()
    first, second = cluster.others(leader)

    async def may_stop() -> bool:
        return bool((await get(leader, f"/v1/can-stop?place={first.place}"))["can_stop"])

    await until_async(may_stop, "a new leader approves stops after its first second")
    status, response = await command(first, "POST", "/v1/leave", place=first.place)
    assert (status, response) == (200, {"leave": True, "stopping": True})
    assert await first.ended() == 0

    response = await get(leader, f"/v1/can-stop?place={second.place}")
    assert response["can_stop"] is False
    assert response["redundancy_after"] == -1
    status, response = await command(second, "POST", "/v1/leave")
    assert (status, response["error"]["code"]) == (409, "no_leave")
    assert second.running
    assert await cluster.leader([leader, second]) is leader
    status, response = await command(leader, "POST", f"/v1/members/{second.place}/replace")
    assert (status, response["error"]["code"]) == (409, "no_replace")
    status, response = await command(second, "POST", "/v1/leave", force=True)
    assert (status, response["stopping"]) == (200, True)
    assert await second.ended() == 0


async def test_leader_transfers_leadership_before_it_stops(cluster: Cluster) -> None:
    leader = await cluster.wait_healthy()
    status, response = await command(leader, "POST", "/v1/leave")
    assert (status, response["leave"] if status == 200 else response) == (200, True)
    assert await leader.ended() == 0
    assert await cluster.leader(cluster.others(leader)) is not leader


async def test_leader_with_an_unsynchronized_clock_steps_down(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    tool = cluster.folder / "chronyc"
    good = "A,a,3,0,0.000001,0,0,0,0,0,0.001,0.001,16,Normal"
    tool.write_text(f"#!/bin/sh\ncat {cluster.folder}/$(basename $PWD).says\n")
    tool.chmod(0o755)
    for node in cluster.nodes:
        (cluster.folder / f"{node.place}.says").write_text(good)
        text = node.config.read_text().replace('# chronyc = ""', f'chronyc = "{tool}"')
        assert str(tool) in text
        node.config.write_text(text)
    cluster.start()
    leader = await cluster.wait_healthy()
    assert "stratum 3" in (await get(leader, "/v1/clock"))["source"]
    (cluster.folder / f"{leader.place}.says").write_text(good.replace("Normal", "Not synchronised"))
    await until_async(lambda: _other_leads(cluster, leader), "a node with a good clock leads", 20)

    async def closed() -> bool:
        clock = await get(leader, "/v1/clock")
        return (clock["gate"], clock["source"]) == ("closed", "chrony: not synchronised")

    await until_async(closed, "the old leader reports its clock")
