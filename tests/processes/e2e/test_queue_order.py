"""Waiters keep their order when the leader of a real cluster changes."""

import asyncio
import contextlib

import pytest

from tests.support.cluster import wait_status
from tests.support.waiting import until_async
from ticketing import TicketBroker

WAITERS = 24


async def change_leader(cluster, leader, how):
    if how == "transfer":
        await leader.admin_request("POST", "/v1/transfer", {})
    elif how == "kill":
        leader.kill()
    elif how == "pause":
        await leader.pause()
    else:
        for node in (leader, *cluster.others(leader)):
            node.terminate()
            assert await node.ended(30) == 0
            node.start()
            await cluster.wait_healthy()
        return
    await cluster.leader(cluster.others(leader))


@pytest.mark.parametrize(
    ("call", "how"),
    [("lock", "kill"), ("lock", "pause"), ("lock", "rolling restart"), ("acquire", "transfer")],
)
async def test_waiters_are_served_in_arrival_order(cluster, call, how):
    leader = await cluster.wait_healthy()
    served = []

    async def wait(broker, number):
        async with (
            broker.lock("sale", wait=90, lease=30)
            if call == "lock"
            else await broker.acquire("sale", 90, 30, 0)
        ):
            served.append(number)

    async def queue_has(length):
        return (await wait_status(leader))["locks"]["waiting"] == length

    async with contextlib.AsyncExitStack() as stack, asyncio.TaskGroup() as tasks:
        brokers = [
            await stack.enter_async_context(TicketBroker(cluster.addresses, token=cluster.token))
            for _ in range(4)
        ]
        holder = await brokers[0].acquire("sale", 10, 200, 0)
        for number in range(WAITERS):
            tasks.create_task(wait(brokers[number % 4], number))
            await until_async(lambda length=number + 1: queue_has(length), "the request is queued")
            await asyncio.sleep(0.04)
        await change_leader(cluster, leader, how)
        # A newcomer and the release race with the returning waiters.
        tasks.create_task(wait(brokers[0], WAITERS))
        await holder.release()
    assert served == list(range(WAITERS + 1))
