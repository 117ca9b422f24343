"""Three hosts with different libraries or a shell fire the same ticks, while the cluster and the hosts fail."""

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
from tests.support.waiting import until, until_async
from ticketing import TicketBroker, TicketError

pytestmark = pytest.mark.process

TICK_S = 0.05
WORK_S = 0.1
BUILT = [library for library in LIBRARIES if library.command]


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


async def inject(cluster, *faults):
    for fault in faults:
        await asyncio.sleep(1)
        async with fault(cluster):
            await asyncio.sleep(1)
        await cluster.wait_healthy(STARTUP_S)


@pytest.fixture
async def cluster(make_cluster):
    cluster = make_cluster(3, ("--tls",))
    cluster.start()
    await cluster.wait_healthy(STARTUP_S)
    return cluster


@pytest.fixture
async def start_host(cluster, tmp_path):
    numbers = itertools.count()

    async def start(library):
        driver = Driver(library, tmp_path / f"{library.name}-{next(numbers)}.log")
        drivers.push_async_callback(driver.end)
        await driver.start()
        return await connected(Context(driver, tmp_path, Clusters(tmp_path)), cluster)

    async with contextlib.AsyncExitStack() as drivers:
        yield start


# The short form has a long hold, because a busy machine must restart the cluster within half of it.
@pytest.mark.parametrize(("ticks", "hold"), [(1, 100), pytest.param(1000, 30, marks=pytest.mark.exhaustive)])
async def test_no_tick_runs_twice_and_only_a_crashed_host_misses_one(cluster, start_host, ticks, hold):
    schedule = Schedule([await start_host(each) for each in (BUILT * 3)[: max(3, len(BUILT))]], hold)
    async with schedule.firing():
        while len(schedule.runs) < ticks:
            await inject(cluster, killed_leader, silent_leader, stopped_cluster)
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
                await inject(cluster, killed_leader, silent_leader, stopped_cluster)
    print(f"With {len(schedule.crashed)} crashes of hosts: {Counter(schedule.runs)}")
    assert max(schedule.runs) == 1


async def end_tick(operator, *, shorten_hold):
    """Wait until both keys of the job are free."""

    async def ended():
        with contextlib.suppress(TicketError):  # The leader is changing.
            markers = (await operator.inspect("job~once")).holders
            if markers and shorten_hold:
                await operator.release("job~once", markers[0].token)
            return not (markers or (await operator.inspect("job")).holders)

    await until_async(ended, "the tick ends", 2 * STARTUP_S)


@pytest.mark.parametrize(("ticks", "hold"), [(3, 100), pytest.param(200, 30, marks=pytest.mark.exhaustive)])
async def test_a_shell_and_two_libraries_share_one_job(cluster, start_host, ticks, hold):
    libraries = [await start_host(each) for each in (BUILT * 2)[:2]]
    rng, winners = random.Random(1), []

    async def shell():
        words = "run", "job", "--once", hold, "--", "echo", "shell"
        done = await asyncio.to_thread(run_ticketing, *words, folder=cluster.folder, within_s=2 * STARTUP_S)
        assert done.status == 0, done
        assert done.out or not done.error, "a skip is quiet"
        return done.out.strip()

    async def library(broker):
        await asyncio.sleep(rng.random())  # The shell needs some of this time to start.
        once = broker.once("job", hold)
        if not await once.ran():
            return None
        await once.end().answer()
        return broker.driver.library.name

    async def fail_leaders():
        rounds = 0
        while len(winners) < ticks:
            await inject(cluster, killed_leader, silent_leader)
            rounds += 1
            due = min(ticks, rounds * 20)
            await until(lambda due=due: len(winners) >= due, "the ticks before the next faults", 600, 0.1)
        return rounds

    async with (
        TicketBroker.from_config(cluster.folder / "client.toml") as operator,
        asyncio.TaskGroup() as tasks,
    ):
        faults = tasks.create_task(fail_leaders())
        while not faults.done():
            tick, calls = len(winners), [shell(), *map(library, libraries)]
            # Each host gets a head start in turn, and then all race for three ticks.
            first = [await calls.pop(tick % 6)] if tick % 6 < 3 else []
            ran = list(filter(None, first + await asyncio.gather(*calls)))
            assert len(ran) == 1, (tick, ran)
            winners += ran
            # Waiting out every hold would take hours.
            await end_tick(operator, shorten_hold=tick % 49 != 48)
    print(f"Runs: {Counter(winners)}. The leader was killed and frozen {faults.result()} times each.")
