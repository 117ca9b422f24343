"""Key sets, semaphores and quotas beside nodes and clients of the release that does not know them."""

import asyncio
import subprocess
import sys

import pytest

from tests.processes.e2e.billing import SECRET, add_token, billing_session, burst
from tests.support.cluster import PROJECT, environment, wait_status
from tests.support.releases import restart
from tests.support.waiting import until_async
from tests.support.wire import SessionClosedError, WireSession
from ticketing import TicketBroker

OLD_CLIENT = """
import sys, ticketing
assert ticketing.__file__.startswith(sys.argv[1])
with ticketing.TicketBroker(sys.argv[3:], token=sys.argv[2]) as broker:
    assert broker.wait_ready_sync(20)
    for key in ("b", "pool"):
        try:
            broker.acquire_sync(key, 0, 5, 0)
        except ticketing.TicketError as error:
            print(error.kind)
    with broker.acquire_sync("b", 30, 5, 0) as ticket:
        print(ticket.token)
"""


async def wait_for_support(session, supported):
    async def matches():
        reply = await session.acquire_group([b"probe-1", b"probe-2"], 5, 5)
        if reply.what == "G":
            await session.release(reply.token, b"probe-1")
        return reply.what == ("G" if supported else "U")

    await until_async(matches, f"key sets are {'granted' if supported else 'refused'}", 30)


async def make_leader(cluster, node):
    leader = await cluster.wait_healthy()
    if leader is not node:
        await leader.admin_request("POST", "/v1/transfer", {"to": node.place})
    await cluster.leader([node])


async def test_upgrade_enables_groups_and_rollback_waits_for_their_release(
    make_cluster, open_session, released
):
    cluster = make_cluster(program=released)
    cluster.start()
    last = await cluster.wait_healthy()
    first, second = cluster.others(last)
    at_old = await open_session(last)
    assert not at_old.banner.scheduling
    kept = await at_old.acquire(b"kept", 5, 250)
    for node in (first, second):
        await restart(node, PROJECT)
        await cluster.wait_healthy()

    # One old voter is enough to refuse the new entry kind. A plain W still works.
    await make_leader(cluster, first)
    session = await open_session(first)
    assert (await session.acquire_group([b"a", b"b"], 5, 250)).what == "U"
    assert (await session.acquire_group([b"pool"], 5, 250, limit=2)).what == "U"
    assert (await session.acquire_group([b"plain"], 5, 250)).what == "G"
    await restart(last, PROJECT)
    await cluster.wait_healthy()
    await wait_for_support(session, True)
    groups = [
        await session.acquire_group([b"a", b"b"], 5, 250),
        await session.acquire_group([b"pool"], 5, 250, limit=2),
    ]
    assert [grant.what for grant in groups] == ["G", "P"]

    # A rolled-back node stays outside until the last set or permit is released.
    await restart(last, released)
    await wait_for_support(session, False)
    for grant in groups:
        await asyncio.sleep(1)  # Long enough for a wrong admission.
        assert (await wait_status(last))["role"] == "waiting"
        assert (await session.release(grant.token, grant.key)).what == "R"
    await make_leader(cluster, last)
    for node in (first, second):
        await restart(node, released)
        await cluster.wait_healthy()
    async with (
        TicketBroker(cluster.addresses, token=cluster.token) as broker,
        broker.lock("b", wait=10) as ticket,
    ):
        assert ticket.token > groups[1].token
    session = await open_session(await cluster.leader())
    assert (await session.release(kept.token, b"kept")).what == "R"


async def test_old_clients_are_excluded_by_sets_and_semaphores(cluster, open_session, released):
    leader = await cluster.wait_healthy()
    session = await open_session(leader)
    await wait_for_support(session, True)
    key_set = await session.acquire_group([b"a", b"b"], 5, 250)
    await session.acquire_group([b"pool"], 5, 250, limit=2)
    assert [(await session.acquire(key, 0, 5, published=True)).what for key in (b"b", b"pool")] == ["T", "B"]

    async def has_a_waiter():
        return (await wait_status(leader))["locks"]["waiting"]

    command = [sys.executable, "-c", OLD_CLIENT, released, cluster.token, *cluster.addresses]
    env = environment(PYTHONPATH=str(released))
    async with asyncio.TaskGroup() as tasks:
        client = tasks.create_task(
            asyncio.to_thread(subprocess.check_output, command, cwd=released, env=env, text=True, timeout=60)
        )
        await until_async(has_a_waiter, "the old client waits", 30)
        await session.release(key_set.token, b"a")
    *errors, token = client.result().split()
    assert errors == ["timeout", "busy"]
    assert int(token) > key_set.token


async def test_quotas_hold_in_a_mixed_cluster_and_across_a_rollback(make_cluster, open_session, released):
    cluster = make_cluster(program=released)
    add_token(cluster)
    upgraded = cluster.nodes[0]

    async def lead_with(program):
        await restart(upgraded, program)
        await make_leader(cluster, upgraded)
        # A grant shows that the clock gate is open, so that no later request has to wait.
        assert (await (await open_session(upgraded)).acquire(b"gate", 30, 1)).what == "G"

    cluster.start()
    await cluster.wait_healthy()
    await lead_with(PROJECT)
    async with billing_session(upgraded) as billing:
        grants = await burst(billing, b"mixed")
    assert len(grants) == 4

    # Now only old processes have the grants. They reject the token, but list and release its locks.
    await lead_with(released)
    with pytest.raises(SessionClosedError, match="auth_failed"):
        await WireSession.open(upgraded.client, SECRET, tls=upgraded.tls())
    assert len((await upgraded.admin_request("GET", "/v1/locks?prefix=billing&order=key"))["locks"]) == 4
    assert (await (await open_session(upgraded)).release(grants[0].token, grants[0].key)).what == "R"

    # The counts come back in an old leader's snapshot.
    await lead_with(PROJECT)
    async with billing_session(upgraded) as billing:
        assert len(await burst(billing, b"again")) == 1
