"""Wait queues keep their order, leak no entries and do not consume the lease."""

import asyncio
import itertools
import random
import time

import pytest

from tests.processes.field_reports.queueing import OpenSession, until_waiting, waiters
from tests.support.cluster import NodeProcess
from ticketing.client import TicketBroker, TicketError


async def test_disconnecting_right_after_an_acquire_leaves_no_waiter(
    node: NodeProcess, broker: TicketBroker, open_session: OpenSession
) -> None:
    """Reported in https://github.com/python-zk/kazoo/issues/732"""
    held = await broker.acquire("disconnect", 0, 60, 0)
    for number in range(200):
        session = await open_session()
        session.acquire(b"disconnect", 0 if number % 2 else 200, 250)
        if number % 3:
            await asyncio.sleep(0)
        await session.close()
    await until_waiting(node, "disconnect", 0)
    assert await held.release() is True
    # A try-acquire succeeds only if no disconnected client got the key.
    async with await broker.acquire("disconnect", 0, 30, 0) as ticket:
        assert ticket.token > held.token


async def test_an_expired_wait_leaves_no_waiter(node: NodeProcess, broker: TicketBroker) -> None:
    """Reported in https://github.com/zk-ruby/zk/issues/49"""
    held = await broker.acquire("timeout", 0, 60, 0)
    began = time.monotonic()
    results = await asyncio.gather(
        *(broker.acquire("timeout", 1, 250, 0) for _ in range(3)), return_exceptions=True
    )
    assert time.monotonic() - began >= 1
    assert [isinstance(end, TicketError) and str(end.kind) for end in results] == ["timeout"] * 3
    assert await waiters(node, "timeout") == 0
    assert await held.release() is True
    async with await broker.acquire("timeout", 0, 30, 0):
        pass


async def test_waiting_does_not_shorten_the_lease(broker: TicketBroker, other: TicketBroker) -> None:
    """Reported in https://github.com/etcd-io/etcd/issues/9921"""
    began = time.monotonic()
    first = await broker.acquire("full-lease", 0, 2, 0)
    # The second caller waits two seconds and still gets its full two-second lease.
    second = await other.acquire("full-lease", 30, 2, 1)
    assert second.token > first.token
    assert first.lost
    third = await broker.acquire("full-lease", 30, 2, 0)
    assert time.monotonic() - began >= 2 + 2
    assert second.lost
    assert await third.release() is True
    assert await first.release() is False
    assert await second.release() is False


async def test_a_holder_that_reacquires_goes_to_the_back_of_the_queue(
    node: NodeProcess, open_session: OpenSession
) -> None:
    """Reported in https://github.com/ionelmc/python-redis-lock/issues/104"""
    sessions = [await open_session() for _ in range(8)]
    held = await sessions[0].acquire(b"fifo", 60, 60)
    waiting = []
    for number, session in enumerate(sessions[1:], 1):
        waiting.append(session.acquire(b"fifo", 60, 60))
        await until_waiting(node, "fifo", number)
    order = []
    for turn in itertools.islice(itertools.cycle(range(8)), 80):
        session = sessions[turn]
        # Even an acquire sent together with the release must not overtake the waiters.
        released = session.release(held.token, b"fifo")
        waiting.append(session.acquire(b"fifo", 60, 60))
        assert (await released).what == "R"
        following = waiting.pop(0)
        granted = await following
        assert granted.what == "G"
        assert not any(future.done() for future in waiting)
        order.append(granted.token)
        held = granted
    assert order == sorted(order)
    assert order[-1] - order[0] == len(order) - 1  # and nothing was granted in between


async def test_a_lock_order_deadlock_ends_in_a_timeout(broker: TicketBroker, other: TicketBroker) -> None:
    """Reported in https://github.com/redisson/redisson/issues/1160"""
    rng = random.Random(160)
    ended = {"both": 0, "timeout": 0}

    async def pairs(who: TicketBroker, first: str, second: str) -> None:
        for _ in range(4):
            try:
                async with await who.acquire(first, 5, 30, 0):
                    await asyncio.sleep(rng.uniform(0, 0.02))
                    async with await who.acquire(second, 1, 30, 0):
                        ended["both"] += 1
            except TicketError as error:
                if error.kind != "timeout":
                    raise
                ended["timeout"] += 1

    async with asyncio.timeout(30):
        await asyncio.gather(
            pairs(broker, "deadlock-a", "deadlock-b"), pairs(other, "deadlock-b", "deadlock-a")
        )
    assert sum(ended.values()) == 8
    for key in ("deadlock-a", "deadlock-b"):
        async with await broker.acquire(key, 0, 30, 0):
            pass


@pytest.mark.parametrize("held", ["job1", "job/1", "JOB", "jo\u0308b"])
async def test_similar_keys_are_independent(broker: TicketBroker, held: str) -> None:
    """Reported in https://github.com/etcd-io/etcd/pull/6284"""
    async with await broker.acquire(held, 0, 30, 0):
        for key in ("job", "job/", "j\u00f6b"):
            async with await broker.acquire(key, 0, 30, 0):
                pass
