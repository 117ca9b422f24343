"""Quotas hold when the leader of a real cluster is killed."""

import asyncio

from tests.processes.e2e.billing import add_token, billing_session, burst


async def test_quotas_survive_a_killed_leader(make_cluster, open_session):
    cluster = make_cluster()
    add_token(cluster)
    cluster.start()
    old = await cluster.wait_healthy()
    async with billing_session(old) as billing:
        key_set = await billing.acquire_group([b"billing/a", b"billing/b"], 30, 250)
        permit = await billing.acquire_group([b"billing/pool"], 30, 250, limit=5)
        assert (key_set.what, permit.what, len(await burst(billing, b"before"))) == ("G", "P", 1)
        old.kill()
    leader = await cluster.leader(cluster.others(old))
    other = await open_session(leader)
    async with billing_session(leader) as billing:
        shared = await other.acquire(b"billing/shared", 30, 250)
        assert (shared.what, await burst(billing, b"after")) == ("G", [])
        assert (await billing.release(key_set.token, b"billing/b")).what == "R"

        # One request may wait. Its token reaches max_held before its turn, so the key goes to the next waiter.
        queued = billing.acquire(shared.key, 60, 250)
        assert (await billing.acquire(shared.key, 60, 250)).what == "B"
        assert len(await burst(billing, b"freed")) == 2
        assert not queued.done()
        replies = await asyncio.gather(
            queued, other.acquire(shared.key, 60, 250), other.release(shared.token, shared.key)
        )
        assert [reply.what for reply in replies] == ["B", "G", "R"]
