"""A drain that has cut a leader's last save short never reports success."""

import asyncio

import pytest

from tests.support.lock_table import FakeLockTable
from tests.support.waiting import soon, until_sync
from ticketing import BrokerClosed


@pytest.mark.parametrize("form", ["async", "blocking", "overtaken by a close"])
async def test_the_result_is_false_although_the_leader_releases_before_the_drain_looks(
    new_server, new_broker, monkeypatch, form
):
    server, steps = await new_server(), []
    FakeLockTable(server)
    broker = new_broker(server)

    async def work(_ticket):
        try:
            steps.append("leading")
            await asyncio.Event().wait()
        finally:
            steps.append("saving")
            await asyncio.Event().wait()

    async def stopped_loop(*_):
        await asyncio.to_thread(until_sync, leader.done)
        raise BrokerClosed("the broker is closed")

    leader = asyncio.create_task(broker.lead("key", work))
    await soon(lambda: "leading" in steps)
    leader.cancel()
    await soon(lambda: "saving" in steps)
    if form == "overtaken by a close":
        monkeypatch.setattr("ticketing.client.runtime.shutdown._succeeds", stopped_loop)
    # The election sees at once that this time is up. The drain first sleeps for one poll.
    assert not await (broker.drain(1e-6) if form == "async" else asyncio.to_thread(broker.drain_sync, 1e-6))
    await soon(leader.cancelled)
    assert await asyncio.to_thread(broker.drain_sync, 1), "a later drain has cut nothing short"
