"""A real library gives the nodes the evidence from which `status` concludes that clients are in trouble."""

import pytest

from tests.support.waiting import until_async
from ticketing import TicketBroker, TicketError


async def test_an_idle_broker_that_knows_only_a_follower_is_heard_by_the_leader_too(make_cluster):
    cluster = make_cluster()
    cluster.start()
    leader = await cluster.wait_healthy()
    follower = cluster.others(leader)[0]

    async def present(node):
        return (await node.status() or {}).get("clients", {}).get("present_ms", 0) >= 2_000

    async with TicketBroker([follower.client], token=cluster.token) as broker:
        await (await broker.acquire("seat", 30, 5, 0)).release()
        # A follower gets no requests, so its time grows only with the answers to its keep-alives.
        await until_async(lambda: present(follower), "the follower hears the broker", 60)
        await until_async(lambda: present(leader), "the leader hears the broker", 60)

    async with TicketBroker([follower.client], token="x" * 43) as broker:
        with pytest.raises(TicketError):
            await broker.acquire("seat", 30, 5, 0)
    assert list((await follower.status())["clients"]["wrong_tokens"]["sources"]) == ["127.0.0.1"]
