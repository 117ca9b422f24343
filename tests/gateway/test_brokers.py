"""The broker cache, with scripted handshakes."""

import asyncio
from types import SimpleNamespace

import pytest

from tests.support.waiting import soon
from ticketing.gateway.brokers import Brokers
from ticketing.gateway.problems import Problem, ProblemError
from ticketing.gateway.settings import GatewayLimits, GatewaySettings
from ticketing.gateway.token_check import QUEUED_MAX, QUEUED_PER_SOURCE_MAX, CheckQueue, silent_logger


class Broker:
    def __init__(self):
        self.closed = asyncio.Event()

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        self.closed.set()


class FakeBrokers:
    def __init__(self):
        self.handshakes, self.opened = [], []
        self.reachable = True
        self.send_rejections = asyncio.Event()

    def cache(self, **limits):
        settings = GatewaySettings("", (), limits=GatewayLimits(check_s=600, rejected_s=600, **limits))
        self.brokers = Brokers(settings, lambda *_, **fields: None)
        return self.brokers

    async def connect(self, settings, token, log):
        self.handshakes.append(token)
        if not self.reachable:
            raise ProblemError(Problem.UNAVAILABLE, "unreachable")
        if token.startswith("wrong"):
            await self.send_rejections.wait()
            raise ProblemError(Problem.AUTH, "rejected")
        self.opened.append(Broker())
        return self.opened[-1]


@pytest.fixture
async def scripted(monkeypatch):
    cluster = FakeBrokers()
    monkeypatch.setattr("ticketing.gateway.brokers.connect", cluster.connect)
    yield cluster
    cluster.send_rejections.set()
    await cluster.brokers.close()
    assert all(broker.closed.is_set() for broker in cluster.opened)


async def closes(entry):
    return await asyncio.wait_for(entry.broker.closed.wait(), 30)


async def test_callers_share_one_handshake(scripted):
    cache = scripted.cache()
    scripted.send_rejections.set()
    for _ in range(2):
        await asyncio.gather(
            *(cache.get(token, "a") for token in ["good", "wrong"] * 50), return_exceptions=True
        )
    assert scripted.handshakes == ["good", "wrong"]


async def test_wrong_tokens_evict_nothing_and_delay_only_their_source(scripted):
    cache = scripted.cache(tokens=2)
    known = await cache.get("known", "a")
    flood = asyncio.gather(*(cache.get(f"wrong{n}", "a") for n in range(100)), return_exceptions=True)
    await asyncio.create_task(cache.get("new", "b"))
    assert await cache.get("known", "a") is known
    assert scripted.handshakes == ["known", "wrong0", "wrong1", "new"]
    scripted.send_rejections.set()
    assert [error.problem for error in await flood] == [Problem.AUTH] * 32 + [Problem.BUSY] * 68
    assert await cache.get("known", "a") is known


async def test_checks_stay_limited_when_callers_leave(scripted):
    cache = scripted.cache()
    for n in range(50):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0):
                await cache.get(f"wrong{n}", str(n))
    assert len(scripted.handshakes) == GatewayLimits().checks


async def test_only_an_idle_broker_is_evicted(scripted):
    cache = scripted.cache(tokens=1)
    first = await cache.get("first", "a")
    with first, pytest.raises(ProblemError, match="max-tokens"):
        await cache.get("second", "a")
    await cache.get("second", "a")
    assert await closes(first)


async def test_token_that_cannot_be_rechecked_stops_working(scripted):
    cache = scripted.cache()
    entry = await cache.get("good", "a")
    scripted.reachable = False
    assert await cache.get("good", "a") is entry
    entry.checked_s -= 30
    with pytest.raises(ProblemError, match="unreachable"):
        await cache.get("good", "a")
    scripted.reachable = True
    assert await cache.get("good", "a") is entry


async def test_unused_broker_closes(scripted):
    assert await closes(await scripted.cache(recheck_s=0.01, unused_s=0).get("good", "a"))


async def test_the_queue_of_checks_is_limited_across_sources(scripted, monkeypatch):
    monkeypatch.setattr("ticketing.gateway.token_check.QUEUED_MAX", 2)
    cache = scripted.cache()
    queued = asyncio.gather(*(cache.get(f"wrong{n}", str(n)) for n in range(2)), return_exceptions=True)
    with pytest.raises(ProblemError, match="too many unknown"):
        await asyncio.create_task(cache.get("good", "another"))
    scripted.send_rejections.set()
    await queued


async def test_a_finished_check_leaves_the_queue_of_a_source_that_stays_busy():
    queue = CheckQueue(SimpleNamespace(limits=GatewayLimits()))
    finished = 0
    async with queue.slot("a"):
        while finished <= QUEUED_MAX:
            async with queue.slot("a"):
                finished += 1
    assert finished > QUEUED_PER_SOURCE_MAX


def test_the_brokers_of_unchecked_tokens_cannot_fill_the_log(caplog):
    silent_logger().error("a node has rejected the token")
    assert not caplog.records


async def test_the_token_of_a_long_request_is_checked_again(scripted):
    entry = await scripted.cache(recheck_s=0.001, unused_s=0.001).get("good", "a")
    with entry:
        await soon(lambda: len(scripted.handshakes) > 3 or entry.closing.is_set())
        assert not entry.closing.is_set()
