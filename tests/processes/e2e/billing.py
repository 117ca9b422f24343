"""A named token with quotas, for real clusters."""

import asyncio
import contextlib

from tests.support.wire import WireSession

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
