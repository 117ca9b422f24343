"""The client against real nodes, with cancels, disconnects and a leader crash."""

import asyncio
import gc
import random
import signal
import time
from typing import Any
from unittest import mock

import pytest

from tests.client.stress import RandomLoad, left_behind
from tests.support.cluster import Cluster, until_queued
from tests.support.fake_server import run_pending
from tests.support.proxy import Proxy
from tests.support.waiting import soon
from ticketing import LeaseLost
from ticketing.client import Counters, LockTimeout, TicketBroker, TicketError
from ticketing.client.net import connection

pytestmark = pytest.mark.process

KEYS = [f"seat/{number}" for number in range(6)]


@pytest.fixture
async def cluster(tmp_path):
    cluster = Cluster(tmp_path / "cluster")
    try:
        cluster.start()
        await cluster.leader()
        yield cluster
    finally:
        cluster.end()


@pytest.fixture(autouse=True)
async def no_leaks():
    """Fail the test on an unhandled exception or a leaked task."""
    unhandled: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: unhandled.append(context))
    before = asyncio.all_tasks()
    yield
    await run_pending()
    gc.collect()
    assert not unhandled, unhandled[:3]
    left = asyncio.all_tasks() - before - {asyncio.current_task()}
    assert {task.get_name() for task in left} == set()


async def nothing_stays_held(cluster, broker):
    """Check with a second client that every key is free long before its lease could expire."""
    assert await broker.settled(6)
    assert not left_behind(broker)
    async with TicketBroker(cluster.addresses, token=cluster.token) as checker:
        assert await checker.wait_ready(10)
        for key in KEYS:
            ticket = await checker.acquire(key, 3, 5, 0)
            assert await ticket.release() is True


async def test_random_cancels_and_disconnects_leave_no_key_held(cluster):
    rng = random.Random(11)
    proxies = [Proxy(address) for address in cluster.addresses]
    for proxy in proxies:
        await proxy.start()
    calm = False

    async def cutter():
        while not calm:
            await asyncio.sleep(rng.uniform(0, 0.1))
            rng.choice(proxies).cut_one(rng)

    with mock.patch.multiple(connection, BACKOFF_MIN_S=0.005, BACKOFF_MAX_S=0.02):
        async with TicketBroker([proxy.address for proxy in proxies], token=cluster.token) as broker:
            assert await broker.wait_ready(10)
            rounds = RandomLoad(broker, KEYS, rng, leave_s=0.02)
            cutting = asyncio.ensure_future(cutter())
            await asyncio.gather(rounds.run(3000), asyncio.to_thread(rounds.run_in_thread, 50))
            calm = True
            await cutting
            await nothing_stays_held(cluster, broker)
    assert not rounds.violations, rounds.violations[:5]
    assert rounds.outcomes["held"] > 100, rounds.outcomes
    assert rounds.outcomes["left"] > 100, rounds.outcomes
    for proxy in proxies:
        await proxy.stop()


async def test_leader_crash_keeps_grants_and_leaks_none(cluster):
    rng = random.Random(12)
    leader = await cluster.leader()
    async with TicketBroker(cluster.addresses, token=cluster.token) as broker:
        assert await broker.wait_ready(10)
        kept = await broker.acquire("kept", 5, 60, 0)
        rounds = RandomLoad(broker, KEYS, rng, leave_s=0.02)
        running = asyncio.ensure_future(rounds.run(3000))
        await soon(lambda: rounds.outcomes["held"] > 50)
        leader.kill()
        assert not running.done()
        await running
        await cluster.leader(cluster.others(leader))
        assert await broker.wait_ready(10)
        await nothing_stays_held(cluster, broker)
        assert not rounds.violations, rounds.violations[:5]
        assert rounds.outcomes["held"] > 100, rounds.outcomes
        # The grant survives the leader change.
        with pytest.raises(TicketError):
            await broker.acquire("kept", 0, 5, 0)
        assert await kept.extend() is True
        assert not kept.lost
        assert await kept.release() is True


async def test_only_auto_extended_leases_outlive_their_length(cluster):
    counters = Counters()
    async with TicketBroker(cluster.addresses, token=cluster.token, on_event=counters) as broker:
        assert await broker.wait_ready(10)

        async def without():
            with pytest.raises(LeaseLost):  # noqa: PT012
                async with await broker.acquire("without", 5, 1, 0) as ticket:
                    assert await ticket.lost.wait() is True
                    # The next waiter gets the key when the leader expires the lease.
                    async with await broker.acquire("without", 5, 5, 0) as second:
                        assert second.token > ticket.token
            return ticket

        async with await broker.acquire("with", 5, 3, 0, auto_extend=True) as ticket:
            other = asyncio.ensure_future(without())
            await soon(lambda: counters.extended.get("extended", 0) >= 4)  # more than one lease
            assert not ticket.lost
            with pytest.raises(TicketError):
                await broker.acquire("with", 0, 5, 0)
        assert await ticket.release() is True
        assert await (await other).release() is False
    assert counters.holding == 0
    assert counters.ended == {"released": 2, "not_held": 1}


@pytest.mark.parametrize(
    "fault", [signal.SIGTERM, signal.SIGKILL, signal.SIGSTOP], ids=lambda each: each.name
)
@pytest.mark.exhaustive
async def test_waiters_keep_their_order_when_the_leader_fails(cluster, fault):
    leader, served = await cluster.leader(), []

    async def wait(number, broker):
        async with broker.lock("sale"):
            served.append(number)

    first, second = (TicketBroker(cluster.addresses, token=cluster.token) for _ in range(2))
    async with first, second, asyncio.TaskGroup() as group, first.lock("sale"):
        assert await second.wait_ready(10)
        for number in range(12):
            group.create_task(wait(number, (first, second)[number % 2]))
            await until_queued(cluster, "sale", number + 1)
            await asyncio.sleep(0.05)  # order is promised for arrivals at least 20 ms apart
        leader.signal(fault)
        await cluster.leader(cluster.others(leader))
    assert served == list(range(12))


async def test_timeout_costs_one_request_and_no_log_entry(cluster):
    leader = await cluster.wait_healthy()
    async with TicketBroker(cluster.addresses, token=cluster.token) as broker:
        held = await broker.acquire("seat", 10, 60, 0)
        before, began = await leader.status(), time.monotonic()
        calls = [broker.lock("seat", wait=0.2 + number / 1000).acquire() for number in range(100)]
        calls += [broker.acquire("seat", 0.25, 30, 0) for _ in range(100)]
        errors = await asyncio.gather(*calls, return_exceptions=True)
        after, periods = await leader.status(), 1 + (time.monotonic() - began) // 0.5
        await held.release()
    assert {type(error) for error in errors} == {LockTimeout}
    replies = {name: count - before["counters"][name] for name, count in after["counters"].items()}
    assert [replies[f"lock_{name}"] for name in ("timeout", "cancelled", "not_held")] == [200, 0, 0]
    assert 1 <= replies["lock_inspected"] <= 4 * periods
    assert after["raft"]["commit_index"] == before["raft"]["commit_index"]
