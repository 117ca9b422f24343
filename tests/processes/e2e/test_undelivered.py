"""A grant is released if none of it could be sent, and never if the client may have received it."""

import asyncio
import socket
import struct

import pytest

from tests.support.cluster import wait_status
from tests.support.waiting import until_async
from tests.support.wire import bytes_until_closed

KEYS = [b"seat-%d" % number for number in range(30)]


async def reset(session):
    sock = session._transport.get_extra_info("socket")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    await session.close()


async def assert_only_the_delivered_grant_is_held(rival):
    replies = await asyncio.gather(*(rival.acquire(key, 5, 5) for key in KEYS))
    assert [reply.what for reply in replies] == ["G"] * len(KEYS)
    assert (await rival.acquire(b"delivered", 0, 5)).what == "T"


@pytest.mark.parametrize("options", [(), ("--tls",)], ids=["plain", "tls"])
async def test_standalone_node_reads_requests_from_a_reset_connection(make_cluster, open_session, options):
    cluster = make_cluster(1, options)
    cluster.start()
    node = await cluster.leader()
    client = await open_session(node)
    assert (await client.acquire(b"delivered", 5, 200)).what == "G"
    await node.pause()
    for key in KEYS:
        client.acquire(key, 5, 200)
    await reset(client)
    node.resume()
    await assert_only_the_delivered_grant_is_held(await open_session(node))
    assert (await wait_status(node))["counters"]["lock_undeliverable"] > 0


async def test_undelivered_key_set_and_permit_are_released(make_cluster, open_session):
    cluster = make_cluster(1)
    cluster.start()
    node = await cluster.leader()
    client, rival = await open_session(node), await open_session(node)
    assert (await client.acquire_group([b"pool"], 5, 200, limit=2)).what == "P"
    await node.pause()
    client.acquire_group([b"a", b"b"], 5, 200)
    client.acquire_group([b"pool"], 5, 200, limit=2)
    await reset(client)
    node.resume()

    async def both_released():
        return (await wait_status(node))["counters"]["lock_undeliverable"] == 2

    await until_async(both_released, "both grants are released")
    assert (await rival.acquire_group([b"b", b"a"], 5, 200)).what == "G"
    assert [(await rival.acquire_group([b"pool"], 0, 200, limit=2)).what for _ in range(2)] == ["P", "T"]
    request = f"GET /metrics HTTP/1.0\r\nAuthorization: Bearer {node.admin_token}\r\n\r\n"
    metrics = (await bytes_until_closed(node.admin, request.encode())).decode().splitlines()
    for sample in ("key_sets_held 1.0", "permits_held 2.0", "semaphores_in_use 1.0"):
        assert f"ticketing_{sample}" in metrics


async def test_leader_sees_the_commit_and_the_reset_in_one_iteration(make_cluster, open_session):
    cluster = make_cluster()
    # A new leader cannot know what its predecessor delivered, so the pauses must not cause an election.
    timing = "[raft]\nelection_timeout_min_ms = 4000\nelection_timeout_max_ms = 6000\nquorum_check_ms = 6000"
    for node in cluster.nodes:
        node.config.write_text(node.config.read_text().replace("[raft]", timing))
    cluster.start()
    leader = await cluster.wait_healthy()
    followers = cluster.others(leader)
    client = await open_session(leader)
    assert (await client.acquire(b"delivered", 5, 200)).what == "G"
    before = (await wait_status(leader))["raft"]["last_index"]

    async def has_the_grants(*nodes):
        return any([int((await wait_status(node))["raft"]["last_index"]) > int(before) for node in nodes])

    for follower in followers:
        await follower.pause()
    for key in KEYS:
        client.acquire(key, 5, 200)
    await until_async(lambda: has_the_grants(leader), "the leader proposes the grants")
    await leader.pause()
    for follower in followers:
        follower.resume()
    # The leader may have been paused before it sent the slower follower's batch.
    await until_async(lambda: has_the_grants(*followers), "a follower acknowledges the grants")
    await reset(client)
    leader.resume()
    await assert_only_the_delivered_grant_is_held(await open_session(leader))
