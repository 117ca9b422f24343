"""A client token that is configured with padding works both with and without it."""

from tests.support.wire import WireSession


async def test_both_spellings_authenticate_before_and_after_a_reload(make_cluster):
    cluster = make_cluster(1)
    (node,) = cluster.nodes
    node.config.write_text(node.config.read_text().replace(cluster.token, f"{cluster.token} "))
    cluster.start()
    await cluster.leader()
    for _ in range(2):
        for token in (cluster.token, f"{cluster.token} "):
            session = await WireSession.open(node.client, token)
            assert session.leader == node.client
            await session.close()
        await node.admin_request("POST", "/v1/reload", {})
