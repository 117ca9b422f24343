"""An outage neither expires all leases at once nor freezes them."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cluster import Cluster
from ticketing.client import TicketBroker, TicketError


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path / "cluster")
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.end()


async def test_only_leases_that_run_out_during_an_outage_expire(cluster: Cluster) -> None:
    """Reported in https://github.com/etcd-io/etcd/issues/2660"""
    leader = await cluster.wait_healthy()
    async with TicketBroker(cluster.addresses, token=cluster.token) as broker:
        assert await broker.wait_ready(15)
        long = [await broker.acquire(f"long/{number}", 0, 120, 0) for number in range(30)]
        short = [await broker.acquire(f"short/{number}", 0, 2, 0) for number in range(3)]
        others = cluster.others(leader)
        for node in others:
            await node.pause()
        await asyncio.sleep(3)
        # Without a leader, each holder still knows the state of its own lease.
        assert all(ticket.lost for ticket in short)
        assert not any(ticket.lost for ticket in long)
        for node in others:
            node.resume()
        await cluster.leader()
        assert await broker.wait_ready(15)
        for ticket in long:
            assert await ticket.extend() is True
        for ticket in short:
            following = await broker.acquire(ticket.key, 15, 30, 0)
            assert following.token > ticket.token
            assert await ticket.release() is False
            await following.release()
        with pytest.raises(TicketError):
            await broker.acquire("long/0", 0, 30, 0)
        for ticket in long:
            # The result can be False if an election cluster the client resend a release that had succeeded.
            await ticket.release()
            async with await broker.acquire(ticket.key, 15, 30, 0) as following:
                assert following.token > ticket.token
