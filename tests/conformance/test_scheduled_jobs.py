"""Three hosts with different libraries fire the same ticks a second apart, while the cluster and the hosts fail."""

import asyncio
import contextlib
import itertools
import random
from collections import Counter, deque

import pytest

from tests.conformance.clusters import STARTUP_S, Clusters, killed_leader, silent_leader
from tests.conformance.context import Context, now
from tests.conformance.library import LIBRARIES, Driver
from tests.conformance.scenarios.clusters import connected
from tests.support.cluster import run_ticketing

pytestmark = pytest.mark.process

TICK_S = 0.05
WORK_S = 0.1


class Schedule:
    """Fires ticks, and counts the runs of each. A key's next tick comes soon after the hold of its last one."""

    def __init__(self, hosts, hold):
        self.hosts, self._hold = hosts, hold
        self.runs = []
        self.winners = Counter()
        self.crashed = set()
        self._due = deque()

    @contextlib.asynccontextmanager
    async def firing(self):
        self.runs = []
        async with asyncio.TaskGroup() as calls:
            clock = calls.create_task(self._fire(calls))
            yield
            clock.cancel()

    async def _fire(self, calls):
        rng = random.Random(1)
        for tick in itertools.count():
            key = self._due.popleft()[1] if self._due and self._due[0][0] < now() else f"job/{len(self._due)}"
            # The last host starts 2 s late, and a marker that cannot be released lasts up to 2 s longer.
            self._due.append((now() + self._hold + 10, key))
            self.runs.append(0)
            for delay, host in enumerate(rng.sample(range(len(self.hosts)), 3)):
                calls.create_task(self._call(tick, key, host, delay))
            await asyncio.sleep(TICK_S)

    async def _call(self, tick, key, host, delay):
        await asyncio.sleep(delay)
        broker = self.hosts[host]
        if broker in self.crashed:
            return
        try:
            once = broker.once(key, self._hold, lease=self._hold)
            if await once.ran():
                self.runs[tick] += 1
                self.winners[broker.driver.library.name] += 1
                await asyncio.sleep(WORK_S)
                if broker not in self.crashed:
                    await once.end().answer()
        except AssertionError:  # The driver has exited.
            if broker not in self.crashed:
                raise


@contextlib.asynccontextmanager
async def stopped_cluster(cluster):
    stop = "node", "stop", "--all", "--yes"
    done = await asyncio.to_thread(run_ticketing, *stop, folder=cluster.folder, within_s=STARTUP_S)
    assert done.status == 0, done
    for node in cluster.nodes:
        await node.ended()
    yield
    cluster.start()


# The short form has a long hold, because a busy machine must restart the cluster within half of it.
@pytest.mark.parametrize(("ticks", "hold"), [(1, 100), pytest.param(1000, 30, marks=pytest.mark.exhaustive)])
async def test_no_tick_runs_twice_and_only_a_crashed_host_misses_one(make_cluster, tmp_path, ticks, hold):
    cluster = make_cluster(3, ("--tls",))
    cluster.start()
    await cluster.wait_healthy(STARTUP_S)
    built = [library for library in LIBRARIES if library.command]
    numbers = itertools.count()

    async def start_host(library):
        driver = Driver(library, tmp_path / f"{library.name}-{next(numbers)}.log")
        drivers.push_async_callback(driver.end)
        await driver.start()
        return await connected(Context(driver, tmp_path, Clusters(tmp_path)), cluster)

    async def inject(*faults):
        for fault in faults:
            await asyncio.sleep(1)
            async with fault(cluster):
                await asyncio.sleep(1)
            await cluster.wait_healthy(STARTUP_S)

    async with contextlib.AsyncExitStack() as drivers:
        schedule = Schedule([await start_host(each) for each in (built * 3)[: max(3, len(built))]], hold)
        async with schedule.firing():
            while len(schedule.runs) < ticks:
                await inject(killed_leader, silent_leader, stopped_cluster)
        print(f"Ticks by their number of runs: {Counter(schedule.runs)}. Runs: {schedule.winners}")
        assert set(schedule.runs) == {1}

        async with schedule.firing():
            while len(schedule.runs) < ticks:
                for place, host in enumerate(schedule.hosts):
                    await asyncio.sleep(0.5)
                    schedule.crashed.add(host)
                    await host.driver.kill()
                    schedule.hosts[place] = await start_host(host.driver.library)
                if ticks > 1:
                    await inject(killed_leader, silent_leader, stopped_cluster)
        print(f"With {len(schedule.crashed)} crashes of hosts: {Counter(schedule.runs)}")
        assert max(schedule.runs) == 1
