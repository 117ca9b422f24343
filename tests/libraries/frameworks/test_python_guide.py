"""The examples in clients/python/README.md, and programs written for the PyPI client, run against real nodes."""

import asyncio
import re

import pytest

import saro_ticketing
from tests.support.runbook import examples
from ticketing import TicketBroker

pytestmark = pytest.mark.process


def test_examples_print_what_their_comments_show(apps):
    sections = (
        "Take a lock",
        "Lock a function",
        "Choose the kind of lock",
        "Hold a lock without a block",
        "Control each request",
        "Hand a lock to another process",
        "Handle errors",
        "Elect a leader",
        "Shut down",
        "See who holds a key",
    )
    blocks = (block for title in sections for block in examples("clients/python/README.md", title))
    source = "\n".join(each for each in blocks if not each.startswith("# From examples/"))
    expected = re.findall(r"print\(.*  # (.*)", source)
    assert expected
    assert apps.python("-c", source).splitlines() == expected


@pytest.mark.parametrize("node", range(3))
async def test_any_single_loopback_address_reaches_the_leader(cluster, node):
    async with saro_ticketing.TicketBroker.connect(cluster["nodes"][node]["client"]) as broker:
        assert await broker.wait_ready(5)
        async with await broker.acquire("key", 5, 30, 2) as ticket:
            assert ticket.token > 0


def test_first_call_can_be_a_try_acquire(cluster):
    with TicketBroker.from_config(cluster["config"]) as broker:
        assert broker.acquire_sync("first", 0, 30, 0).release_sync()


async def test_leader_election(cluster, rival):
    events = asyncio.Queue()

    async def lead(ticket):
        token = ticket.token
        events.put_nowait(("started", token, asyncio.current_task()))
        try:
            await asyncio.Event().wait()
        finally:
            events.put_nowait(("stopped", token, asyncio.current_task()))

    async def candidate():
        async with TicketBroker.from_config(cluster["config"]) as broker:
            await broker.lead("leader", lead, lease=2)

    async with asyncio.timeout(30), asyncio.TaskGroup() as group:
        candidates = {group.create_task(candidate()) for _ in range(2)}
        _, token, first = await events.get()
        (second,) = candidates - {first}
        await asyncio.sleep(2.5)
        assert events.empty()

        assert await rival.release("leader", token)
        started, stopped = sorted([await events.get(), await events.get()])
        assert stopped == ("stopped", token, first)
        assert started[1] > token
        assert started[2] is second

        second.cancel()
        assert [(await events.get())[::2] for _ in range(2)] == [("stopped", second), ("started", first)]
        first.cancel()
