"""The client keeps nothing for released keys."""

import asyncio
import gc
import tracemalloc
from collections import Counter
from pathlib import Path

import pytest

from tests.support.fake_server import run_pending
from tests.support.lock_table import FakeLockTable
from ticketing import client
from ticketing.client import TicketError

PACKAGE = Path(client.__file__).parent


def objects():
    """Count the client's live objects by class."""
    gc.collect()
    kinds = (type(thing) for thing in gc.get_objects())
    return Counter(kind.__qualname__ for kind in kinds if str(kind.__module__).startswith("ticketing."))


def client_bytes():
    """Return the live bytes allocated by the client and protocol packages."""
    files = [tracemalloc.Filter(True, f"{package}/*") for package in (PACKAGE, PACKAGE.parent / "protocol")]
    statistics = tracemalloc.take_snapshot().filter_traces(files).statistics("filename")
    return sum(statistic.size for statistic in statistics)


async def use_new_keys(server, broker, clock, first, count):
    async def work(number):
        async with await broker.acquire(f"key-{number}", 5, 30, 0, auto_extend=True) as ticket:
            if number % 5 == 0:
                await ticket.extend()
            if number % 5 == 1:
                with pytest.raises(TicketError):
                    await broker.acquire(ticket.key, 0, 30, 0)
            if number % 5 == 2:
                waiting = asyncio.ensure_future(broker.acquire(ticket.key, 5, 30, 0))
                await run_pending(2)
                waiting.cancel()
                await asyncio.wait([waiting])

    for number in range(first, first + count, 25):
        await asyncio.gather(*[work(number + offset) for offset in range(25)])
        server.keep_alive()
    await clock.jump(1)
    await work(1)  # The next timeout drops the inspections that earlier ones shared.
    assert await broker.settled(5)
    await run_pending()
    server.log.clear()
    gc.collect()


@pytest.mark.costly
async def test_memory_does_not_grow_with_new_keys(new_server, new_broker, clock):
    server = await new_server()
    FakeLockTable(server)
    broker = new_broker(server)
    await use_new_keys(server, broker, clock, 0, 500)
    before = objects()
    tracemalloc.start()
    try:
        await use_new_keys(server, broker, clock, 500, 500)
        allocated = client_bytes()
        await use_new_keys(server, broker, clock, 1000, 2000)
        # A session remembers a bounded number of cancelled owner IDs.
        assert client_bytes() - allocated < 2000 // 5 * 400 + 10_000
    finally:
        tracemalloc.stop()
    after = objects()
    assert after - before == Counter()
