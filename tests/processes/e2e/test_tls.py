"""Three nodes with TLS on every port, as created by `init --tls`."""

import asyncio
import ssl

import pytest

from tests.support.cluster import Cluster
from tests.support.fixtures import MakeCluster, OpenSession
from tests.support.wire import SessionClosedError, WireSession, bytes_until_closed
from ticketing.protocol import frames


@pytest.fixture
def cluster(make_cluster: MakeCluster) -> Cluster:
    made = make_cluster(options=["--tls"])
    made.start()
    return made


async def test_tls_cluster_bootstraps_grants_and_fails_over(
    cluster: Cluster, open_session: OpenSession
) -> None:
    leader = await cluster.wait_healthy()
    session = await open_session(leader)
    held = await session.acquire(b"seat", 0, 250)
    assert held.what == "G"
    leader.kill()
    async with asyncio.timeout(5):
        await session.over
    session = await open_session(await cluster.leader())
    assert (await session.acquire(b"seat", 0, 5)).what == "T"
    assert (await session.release(held.token, b"seat")).what == "R"
    leader.start()
    await cluster.wait_healthy()


async def test_final_frames_arrive_and_invalid_clients_are_rejected(
    cluster: Cluster, open_session: OpenSession
) -> None:
    leader = await cluster.wait_healthy()
    session = await open_session(leader)
    session.send(b"?\n")
    async with asyncio.timeout(5):
        assert await session.over == "Ebad_frame"

    follower = await open_session(cluster.others(leader)[0])
    with pytest.raises(SessionClosedError, match=f"^M{leader.client}$"):
        await follower.release(7, b"seat")

    with pytest.raises(SessionClosedError, match="Eauth_failed"):
        await WireSession.open(leader.client, "wrong", tls=leader.tls())

    # Every port closes a connection that does not speak TLS.
    hello = frames.encode_hello(b"no TLS")
    for address in (leader.client, leader.peer, leader.admin):
        assert b"TICKETING" not in await bytes_until_closed(address, hello)
    # A client that does not trust the cluster's CA refuses to connect.
    with pytest.raises(ssl.SSLCertVerificationError):
        await WireSession.open(leader.client, cluster.token, tls=ssl.create_default_context())
    assert await cluster.wait_healthy() is leader
