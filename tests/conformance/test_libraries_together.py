"""All libraries use the same keys and permits of one TLS cluster, through leader changes and replacements."""

import asyncio
import contextlib
import json
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.conformance.clusters import (
    STARTUP_S,
    Clusters,
    command,
    control,
    killed_leader,
    move,
    rolling_restart,
    silent_leader,
)
from tests.conformance.context import Broker, Context, Ticket
from tests.conformance.library import LIBRARIES, Driver, Library
from tests.conformance.scenarios.clusters import connected, release_with_failover
from tests.support.cluster import Cluster
from tests.support.needs import need_second_loopback_address
from tests.support.waiting import until, until_async

pytestmark = pytest.mark.process

BUILT = [library for library in LIBRARIES if library.command]
WAIT_S = 600
PERMITS = 6
ARRIVAL_GAP_S = 0.25
"""Waiters keep their order across leaders only if they arrived more than one network delay apart."""


class Ledger:
    """Checks exclusion and rising tokens, on each key and on each slot of a semaphore.

    A hold is recorded from after its grant until before its release, so an overlap here is a real one.
    """

    def __init__(self) -> None:
        self._holders: dict[str, str] = {}
        self._tokens: dict[str, int] = {}
        self.holds: Counter[tuple[str, str]] = Counter()
        self.released: set[int] = set()
        """The fencing tokens of the holds that have ended."""

    @contextlib.asynccontextmanager
    async def holding(self, library: str, ticket: Ticket) -> AsyncIterator[None]:
        keys = [f"{ticket.key} {slot}" for slot in ticket.slots or ()] or ticket.keys or [ticket.key]
        for key in keys:
            assert key not in self._holders, f"{library} got {key} while {self._holders[key]} held it"
            assert ticket.token > self._tokens.get(key, 0), f"the token of {key} fell at {library}"
            self._holders[key], self._tokens[key] = library, ticket.token
        yield
        assert not await ticket.lost(), f"{library} lost {keys}"
        for key in keys:
            del self._holders[key]
        await release_with_failover(ticket)
        self.released.add(ticket.token)
        self.holds[library, "permits" if ticket.slots else "lock"] += 1


async def take(broker: Broker, *keys: str, **options: int) -> Ticket:
    lock = broker.lock(*keys, wait=WAIT_S, lease=60, auto_extend=True, **options)
    await until(lambda: lock.done, f"{broker.driver.library.name} gets {keys}", WAIT_S)
    return await lock.ticket()


@contextlib.asynccontextmanager
async def contention(brokers: dict[str, Broker], ledger: Ledger) -> AsyncIterator[None]:
    """Keep every library contending for a key, a set with that key, and permits, from before the block to after it."""
    over = False

    async def contend(library: str, *keys: str) -> None:
        while not over:
            async with ledger.holding(library, await take(brokers[library], *keys)):
                await asyncio.sleep(0.01)

    async def share_pool(library: str, first_weight: int) -> None:
        weight = first_weight
        while not over:
            ticket = await take(brokers[library], "pool", limit=PERMITS, weight=weight)
            assert len(set(ticket.slots or ()) & set(range(PERMITS))) == weight, (library, ticket.slots)
            async with ledger.holding(library, ticket):
                await asyncio.sleep(0.01)
            weight = weight % PERMITS + 1

    async def progress() -> None:
        before = ledger.holds.copy()
        await until(
            lambda: len(ledger.holds - before) == 2 * len(brokers),
            "every library gets a lock and permits",
            STARTUP_S,
        )

    async with asyncio.TaskGroup() as callers:
        for number, library in enumerate(brokers):
            callers.create_task(share_pool(library, number % PERMITS + 1))
            callers.create_task(contend(library, "hot"))
            callers.create_task(contend(library, "warm", "hot"))
        await progress()
        yield
        await progress()
        over = True


@contextlib.asynccontextmanager
async def queue(brokers: dict[str, Broker], ledger: Ledger, holder: str) -> AsyncIterator[None]:
    """Queue two waiters of each library behind a holder. After the block, they must be served in that order."""
    arrivals = list(enumerate([*brokers, *reversed(brokers)]))
    served = []

    async def wait(position: int, library: str) -> None:
        async with ledger.holding(library, await take(brokers[library], "queue")):
            served.append((position, library))

    async def until_waiting(count: int) -> None:
        async def reached() -> bool:
            return (await brokers[holder].begin("inspect", key="queue").answer())["waiting"] == count

        await until_async(reached, f"{count} waiters are queued", STARTUP_S)

    async with asyncio.TaskGroup() as waiters, ledger.holding(holder, await take(brokers[holder], "queue")):
        for position, library in arrivals:
            waiters.create_task(wait(position, library))
            await until_waiting(position + 1)
            await asyncio.sleep(ARRIVAL_GAP_S)
        yield
        assert await brokers[holder].ready(30)
        await until_waiting(len(arrivals))
    assert served == arrivals


@contextlib.asynccontextmanager
async def broker_of(library: Library, cluster: Cluster, folder: Path) -> AsyncIterator[Broker]:
    driver = Driver(library, folder / f"{library.name}.log")
    await driver.start()
    try:
        yield await connected(Context(driver, folder, Clusters(folder)), cluster)
    finally:
        status = await driver.end()
        print(f"--- {library.name}\n{driver.stderr()}")
    assert (status, driver.stderr() if status else "") == (0, "")


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    cluster = Cluster(tmp_path / "cluster", 3, ("--tls",))
    try:
        cluster.start()
        await cluster.wait_healthy(STARTUP_S)
        yield cluster
    finally:
        cluster.end()
        print(cluster.logs())


@pytest.fixture(params=[BUILT], ids=["+".join(library.name for library in BUILT)])
async def brokers(
    request: pytest.FixtureRequest, cluster: Cluster, tmp_path: Path
) -> AsyncIterator[dict[str, Broker]]:
    async with contextlib.AsyncExitStack() as stack:
        yield {
            library.name: await stack.enter_async_context(broker_of(library, cluster, tmp_path))
            for library in request.param
        }


@pytest.mark.skipif(len(BUILT) < 2, reason="only one library's driver is built")
async def test_exclusion_tokens_and_order_hold_across_libraries(
    cluster: Cluster, brokers: dict[str, Broker]
) -> None:
    ledger = Ledger()
    for number, fault in enumerate((killed_leader, silent_leader, rolling_restart)):
        holder = list(brokers)[-1 - number % len(brokers)]
        # The failed node returns only after the libraries have managed without it.
        async with (
            contextlib.AsyncExitStack() as recovery,
            contention(brokers, ledger),
            queue(brokers, ledger, holder),
        ):
            await recovery.enter_async_context(fault(cluster))
        await cluster.wait_healthy(STARTUP_S)


async def test_libraries_share_a_pool_while_an_operator_changes_it(
    cluster: Cluster, brokers: dict[str, Broker]
) -> None:
    ledger, over = Ledger(), False
    grants: list[tuple[str, Ticket]] = []

    async def share(library: str, **options: int) -> None:
        while not over:
            ticket = await take(brokers[library], "gpu", **options)
            grants.append((library, ticket))
            async with ledger.holding(library, ticket):
                await asyncio.sleep(0.01)

    async def newest_token() -> int:
        """Fencing tokens rise across keys, so a higher one belongs to a later grant."""
        ticket = await take(next(iter(brokers.values())), "now")
        await release_with_failover(ticket)
        return ticket.token

    async def expect_slots(slots: set[int]) -> None:
        since = await newest_token()

        def used() -> bool:
            later = [(library, ticket) for library, ticket in grants if ticket.token > since]
            seen = {slot for _, ticket in later for slot in ticket.slots or ()}
            assert seen <= slots
            return seen == slots and {library for library, _ in later} == set(brokers)

        await until(used, f"every library gets permits, and all of {slots} are used", STARTUP_S)

    await control(cluster, "set", "gpu", limit=3)
    async with asyncio.TaskGroup() as callers:
        for library in brokers:
            for options in {"pool": True}, {"pool": True, "weight": 2}, {"limit": PERMITS, "weight": 2}:
                callers.create_task(share(library, **options))
        await expect_slots({0, 1, 2})
        await control(cluster, "set", "gpu", limit=5)
        await expect_slots({0, 1, 2, 3, 4})
        await control(cluster, "disable", "gpu", slot=1, reason="repair")
        async with killed_leader(cluster):
            await expect_slots({0, 2, 3, 4})
        await control(cluster, "pause", "gpu", reason="repair")
        paused_at = await newest_token()
        await control(cluster, "set", "gpu", limit=3)
        await until(
            lambda: {ticket.token for _, ticket in grants} <= ledger.released, "the pool drains", STARTUP_S
        )
        assert max(ticket.token for _, ticket in grants) < paused_at
        await control(cluster, "resume", "gpu")
        await expect_slots({0, 2})
        over = True


async def test_programs_and_the_history_outlive_every_host(
    cluster: Cluster, brokers: dict[str, Broker]
) -> None:
    need_second_loopback_address()
    ledger = Ledger()
    async with contextlib.AsyncExitStack() as holds, contention(brokers, ledger):
        for library, broker in brokers.items():
            await holds.enter_async_context(ledger.holding(library, await take(broker, f"held/{library}")))
        before = set(ledger.released)
        leader = await cluster.leader()
        # With the leader last, no hint names the first two new hosts.
        for number, node in enumerate([*cluster.others(leader), leader], 2):
            await move(cluster, node, f"127.0.0.{number}")
        leader = await cluster.leader()
        leader.kill()
        await cluster.leader(cluster.others(leader), STARTUP_S)
    export = await command(cluster, "locks", "history", "--export", "jsonl", "--allow-gaps")
    assert before
    assert before <= {int(json.loads(line)["token"]) for line in export.splitlines()}
