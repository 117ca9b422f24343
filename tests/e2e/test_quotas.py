"""Quotas hold when the leader of a real cluster is killed."""

import asyncio
import contextlib

from tests.e2e.wire import WireSession

SECRET = "the-secret-of-the-billing-team"
TOKENS = f"""
[[tokens]]
name = "billing"
kind = "client"
secrets = ["{SECRET}"]
prefixes = ["billing/"]
max_held = 4
max_waiting = 1
"""


def add_token(cluster):
    for node in cluster.nodes:
        path = node.folder / "node.tokens.toml"
        path.touch(0o600)
        path.write_text(TOKENS)


@contextlib.asynccontextmanager
async def billing_session(node):
    session = await WireSession.open(node.client, SECRET, tls=node.tls())
    try:
        yield session
    finally:
        await session.close()


async def burst(session, name):
    """Request 20 free keys at once, and return the grants. The others must be refused."""
    replies = await asyncio.gather(
        *(session.acquire(b"billing/%b-%d" % (name, n), 30, 250) for n in range(20))
    )
    assert {reply.what for reply in replies} <= {"G", "B"}
    return [reply for reply in replies if reply.what == "G"]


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
