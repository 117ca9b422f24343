"""Pools and pauses on each of the client's paths, against a real node. The conformance suite has the wire's rules."""

import asyncio
import pickle
import secrets
from datetime import UTC, datetime

import pytest

from tests.support.waiting import eventually
from ticketing import LockConflict, LockTimeout, Pause, ServerBusy
from ticketing.client.calls import lock_call
from ticketing.client.key_state import pause_of
from ticketing.client.net.direct import DirectConnection
from ticketing.common.units import MS
from ticketing.protocol.frames import Explanation
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def node():
    with TemporaryNode() as running:
        yield running


@pytest.fixture
def broker(node):
    with node.broker() as broker:
        yield broker


@pytest.fixture
async def async_broker(node):
    async with node.broker() as broker:
        yield broker


@pytest.fixture
def key():
    return secrets.token_hex(8)


def test_a_pool_serves_blocks_decorators_and_pickled_locks(node, broker, key):
    with pytest.raises(LockConflict, match=f"ticketing pool set {key} --limit N") as caught:
        broker.semaphore(key).acquire_sync()
    assert (caught.value.missing_pool, caught.value.limit) == (True, None)
    node.set_pool(key, 4)
    node.disable_slot(key, 0)

    @broker.semaphore("{name}", note="decorated")
    def inspect(name):
        return broker.inspect_sync(name)

    worker, lock = pickle.loads(pickle.dumps((broker, broker.semaphore(key, weight=2))))
    with worker, lock as ticket:
        assert ticket.slots == (1, 2)
        state = inspect(key)
        assert (state.pool_limit, state.in_use, state.holders[1].note) == (4, 3, "decorated")
        assert [holder.limit for holder in state.holders] == [4, 4]
    with pytest.raises(ServerBusy, match="only 3 permits in service"):
        broker.semaphore(key, weight=4).acquire_sync()
    node.enable_slot(key, 0)
    with broker.semaphore(key, weight=4) as outer, broker.semaphore(key, reentrant=True) as inner:
        assert inner is outer
    node.remove_pool(key)
    assert broker.inspect_sync(key).pool_limit is None


def test_a_nested_wait_in_a_pool_never_shows_the_limit_on_the_wire(node, broker, key):
    node.set_pool(key, 10_000 - 1)
    with broker.semaphore(key, weight=9_999), pytest.raises(LockTimeout) as caught:
        broker.semaphore(key, weight=2, wait=0).acquire_sync()
    assert " 10000 " not in str(caught.value)


def test_a_direct_connection_takes_a_pools_permit_and_reads_a_pause(node, broker, key, monkeypatch):
    node.set_pool(key, 1)
    node.pause(f"{key}/paused", reason="incident")
    granted, acquire = [], DirectConnection.acquire
    monkeypatch.setattr(
        DirectConnection, "acquire", lambda *args: granted.append(acquire(*args)) or granted[-1]
    )
    for _ in range(5_000):
        granted.clear()
        with broker.semaphore(key) as ticket:
            assert ticket.slot == 0
        if granted == [True]:
            with pytest.raises(ServerBusy) as caught:
                broker.lock(f"{key}/paused", wait=0).acquire_sync()
            assert caught.value.pause.reason == "incident"
            if granted == [True, False]:
                return
    pytest.fail("no call used a direct connection")


def test_every_blocking_call_reports_the_pause(node, broker, key):
    node.pause(key, prefix=True, reason="incident")
    name, mutex = f"{key}/a", broker.mutex(f"{key}/a", wait=0.05)
    for call, kind in (
        (broker.lock(name, wait=0.05, max_waiting=1).acquire_sync, LockTimeout),
        (broker.lock_all([key[::-1], name], wait=0).acquire_sync, ServerBusy),
        (lambda: broker.acquire_sync(name, 0.05, 30, 0), LockTimeout),
        (mutex.__enter__, LockTimeout),
        (lambda: mutex.acquire(blocking=False), ServerBusy),
        (broker.once(name, hold=30)(pytest.fail), ServerBusy),
    ):
        with pytest.raises(kind, match=f"'{name}' is paused by .*: incident") as caught:
            call()
        error = pickle.loads(pickle.dumps(caught.value))
        assert (error.pause, error.unavailable) == (next(broker.watch_sync(name)).pause, False)
    assert not mutex.acquire(timeout=0.05)
    node.resume(key, prefix=True)
    assert broker.once(name, hold=30).run_sync(lambda _: None).ran


async def test_a_wait_of_several_requests_ends_with_the_latest_pause(node, async_broker, key, monkeypatch):
    monkeypatch.setattr(lock_call, "_WAIT_MAX_NS", 100 * MS)
    node.pause(key, reason="incident")
    with pytest.raises(LockTimeout, match=r"not granted within 0\.5 s: .* incident") as caught:
        await async_broker.lock(key, wait=0.5).acquire()
    assert caught.value.pause.key == key


async def test_an_election_waits_for_the_end_of_a_pause(node, async_broker, key):
    async def work(ticket):
        return ticket.key

    async def waiting():
        return (await async_broker.inspect(key)).waiting

    node.pause(key)
    election = asyncio.ensure_future(async_broker.lead(key, work))
    await eventually(waiting, 1)
    node.resume(key)
    assert await election == key


def test_the_test_node_refuses_a_wrong_control_and_keeps_its_controls_through_a_stop(key):
    with TemporaryNode() as node:
        with pytest.raises(ValueError, match="limit"):
            node.set_pool(key, 0)
        with pytest.raises(ValueError, match="no pool"):
            node.disable_slot(key, 0)
        node.set_pool(key, 2)
        node.stop()
        with pytest.raises(RuntimeError, match="the node is stopped"):
            node.pause(key)
        node.start()
        assert node.broker().inspect_sync(key).pool_limit == 2


def test_a_pause_prints_as_one_safe_line_whatever_the_node_sends():
    pause = pause_of(Explanation("paused", b"key", 10**18 - 1, "ops\u202e", "a\x1b[2Jb"))
    assert str(pause) == r"'key' is paused by ops\u202e: a\x1b[2Jb (until 9999-12-31 23:59:59 UTC)"
    assert pause_of(Explanation("paused", b"key", 1_500)) == Pause(
        "key", until=datetime(1970, 1, 1, 0, 0, 1, 500_000, UTC)
    )
