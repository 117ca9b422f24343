"""One rush for the shops in examples/shops: a worker freezes in the middle of its sales, and the leader is killed.

The shops have no switches for tests. A trigger holds the sales of the first seats at a gate, which is an advisory lock,
so the worker always freezes after it has found those seats free.
"""

import asyncio
import contextlib
import os
import signal
import subprocess
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import aiohttp
import pytest

from tests.project.examples.shop_databases import BUYERS, GATED, SEATS, PostgreSQL
from tests.support.cluster import Cluster, die_with_parent, environment, free_client_port
from tests.support.waiting import until, until_async

PATIENCE_S = 120


class Shop(NamedTuple):
    """`migrate` creates the tables, and `start` returns a worker's command. Both get an environment to add to."""

    start: Callable
    migrate: Callable
    cwd: Path


class Worker:
    def __init__(self, shop, variables, folder, http):
        self._port, self._http = free_client_port(1), http
        self._log = folder / f"worker-{self._port}.log"
        variables = variables | {"PORT": str(self._port)}
        command = shop.start(variables)
        with self._log.open("w") as log:
            self._process = subprocess.Popen(
                command,
                cwd=shop.cwd,
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=die_with_parent,
            )

    def signal(self, number):
        os.killpg(self._process.pid, number)

    def close(self):
        if self._process.poll() is None:
            self.signal(signal.SIGKILL)
        self._process.wait()
        print(self._log.read_text()[-8000:])  # pytest shows it after a failure

    async def request(self, method, path, buyer):
        url, login = f"http://127.0.0.1:{self._port}{path}", {"Authorization": f"Bearer token-{buyer}"}
        async with self._http.request(method, url, headers=login) as response:
            return response.status

    async def is_up(self):
        assert self._process.poll() is None, "the worker has exited"
        try:
            assert await self.request("GET", "/me", "unknown") == 401
        except aiohttp.ClientConnectorError:
            await asyncio.sleep(0.1)
            return False
        return True


@contextlib.asynccontextmanager
async def open_shop(shop, folder, database=PostgreSQL):
    """Yield a three-node cluster, a database with customers and seats, and two workers."""
    async with contextlib.AsyncExitStack() as stack:
        db = database(stack)
        cluster = Cluster(folder / "cluster")
        stack.callback(cluster.end)
        cluster.start()
        variables = environment(**db.variables, TICKETING_CONFIG=str(cluster.folder / "client.toml"))
        shop.migrate(variables)
        db.fill()
        http = await stack.enter_async_context(
            aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0, force_close=True),
                timeout=aiohttp.ClientTimeout(PATIENCE_S),
            )
        )
        await cluster.wait_healthy(PATIENCE_S)
        workers = [
            stack.enter_context(contextlib.closing(Worker(shop, variables, folder, http))) for _ in range(2)
        ]
        for worker in workers:
            await until_async(worker.is_up, "the worker answers", PATIENCE_S)
        yield cluster, db, workers


def seat_of(buyer):
    return (buyer - 1) % SEATS + 1


async def rush(cluster, db, workers):
    """Return each buyer's status, the other page's statuses, and how many waiting buyers that page has overtaken."""
    frozen, running = workers
    worker_of = {buyer: workers[(buyer - 1) // SEATS % 2] for buyer in range(1, BUYERS + 1)}
    served = [buyer for buyer, worker in worker_of.items() if worker is running]
    purchases, pages = {}, []

    def count(query):
        return db.run(query)[0][0]

    def send(buyers):
        for buyer in buyers:
            request = worker_of[buyer].request("POST", f"/seats/{seat_of(buyer)}/buy", buyer)
            purchases[buyer] = group.create_task(request)

    def unanswered(*, gated):
        return sum(not purchases[buyer].done() for buyer in served if (seat_of(buyer) <= GATED) == gated)

    async def browse():
        while not all(purchase.done() for purchase in purchases.values()):
            pages.append(await running.request("GET", "/me", 1))
            await asyncio.sleep(0.1)

    async def reach(condition, what):
        # A further blocked sale means two buyers of one seat at the gate. They would wait there for ever.
        await until(lambda: condition() or count(db.blocked_sales) > GATED, what, PATIENCE_S)

    leader = await cluster.leader()
    db.run(db.close_gate)
    async with asyncio.TaskGroup() as group:
        send(range(1, GATED + 1))
        await reach(lambda: count(db.blocked_sales) == GATED, "the first buyers are at the gate")
        frozen.signal(signal.SIGSTOP)
        send(range(GATED + 1, BUYERS + 1))
        group.create_task(browse())
        await reach(lambda: count("SELECT count(*) FROM orders"), "a seat is sold")
        leader.kill()
        await reach(lambda: not unanswered(gated=False), "the buyers of the other seats have their answers")
        seen = len(pages)
        await reach(lambda: len(pages) > seen + 1, "the other page answers")
        overtaken = unanswered(gated=True)
        db.run(db.open_gate)
        await until(lambda: not unanswered(gated=True), "the frozen sales are taken over", PATIENCE_S)
        frozen.signal(signal.SIGCONT)
    return {buyer: purchase.result() for buyer, purchase in purchases.items()}, pages, overtaken


def check_rush(shop, folder, database=PostgreSQL):
    async def run():
        async with open_shop(shop, folder, database) as (cluster, db, workers):
            answers, pages, overtaken = await rush(cluster, db, workers)
            orders = db.run("SELECT seat_id, customer_id FROM orders ORDER BY 1")
            owners = db.run("SELECT id, owner_id FROM seats ORDER BY 1")
            db.check_used()
        print(f"{len(orders)} orders, answers {Counter(answers.values())}, other page {Counter(pages)}")
        assert len(orders) == len(dict(orders)), f"a seat was sold twice: {orders}"
        assert orders == owners, f"the orders {orders} differ from the owners {owners}"
        told = sorted((seat_of(buyer), buyer) for buyer, status in answers.items() if status == 201)
        assert told == orders, f"the answers {told} differ from the orders {orders}"
        assert set(answers.values()) <= {201, 409, 423, 503}, answers
        assert all(answers[buyer] == 503 for buyer in range(1, GATED + 1)), "a frozen sale did not fail"
        assert set(pages) == {200}, pages
        assert overtaken > GATED, "the other page answered only after the waiting buyers had given up"

    asyncio.run(run())


def check_oversells(shop, folder):
    """The same rush fails for a shop whose lock excludes nobody."""
    with pytest.raises(AssertionError, match="a seat was sold twice"):
        check_rush(shop, folder)
