"""One of two gateways fails under load, behind each sample balancer."""

import asyncio

import pytest

from tests.gateway.balancers import FILES
from tests.gateway.hosts import Callers, running_hosts
from tests.gateway.support import program
from tests.support.needs import need_namespaces
from tests.support.waiting import until

pytestmark = pytest.mark.process

HELD = [f"held/{number}" for number in range(8)]
SOLD = [f"sold/{number}" for number in range(4)]


@pytest.fixture(scope="module")
def hosts():
    need_namespaces()
    program("nft")
    with running_hosts() as running:
        yield running


@pytest.fixture(params=FILES)
async def callers(request, hosts):
    with hosts.balancer(request.param) as api:
        made = Callers(api, lease=250)
        async with made.session:
            yield made


async def progress(callers, keys):
    before = callers.rounds.copy()

    def done():
        assert not callers.failures
        return all(callers.rounds[key] >= before[key] + 2 for key in keys)

    await until(done, "two more rounds on each key", within_s=60)


async def run_through(fault, callers, *, wait_for_buyers):
    async with asyncio.TaskGroup() as tasks:
        holders = [tasks.create_task(callers.hold(key, 0.02)) for key in HELD]
        buyers = [tasks.create_task(callers.buy(key, 0.005)) for key in SOLD * 2]
        await progress(callers, HELD + SOLD)
        await asyncio.to_thread(fault)
        await progress(callers, HELD)
        callers.running = False
        await asyncio.wait(holders)
        if not wait_for_buyers:
            for buyer in buyers:
                buyer.cancel()
    assert not callers.failures


async def locked(callers, keys):
    replies = [await callers.call("inspect", key=callers.prefix + key) for key in keys]
    return [state for _, state in replies if state["holders"]]


async def test_orderly_restart_leaves_no_key_locked(hosts, callers):
    await run_through(hosts.restart, callers, wait_for_buyers=True)
    assert not await locked(callers, HELD + SOLD)


async def test_killed_gateway_costs_no_holder_its_lock(hosts, callers):
    await run_through(hosts.kill, callers, wait_for_buyers=False)
    assert not await locked(callers, HELD)


async def test_silent_host_costs_no_holder_its_lock(hosts, callers):
    try:
        await run_through(hosts.cut_off, callers, wait_for_buyers=False)
    finally:
        hosts.reconnect()
