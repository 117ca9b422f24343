"""The example service sells no seat twice, through a rush and a leader crash."""

import asyncio
import random
import signal
import time

import aiohttp
import pytest

from tests.project.examples.booking import recorded_sales, service
from ticketing.operate.local.bench_rush import arrive
from ticketing.operate.local.cluster import DevCluster
from ticketing.testing import TemporaryNode

pytestmark = pytest.mark.process

SEATS = 120
CUSTOMERS = 4


def kill_leader(cluster):
    def serving():
        statuses = cluster.statuses()
        return [node for node in cluster.nodes if node.name in statuses and statuses[node.name].serving]

    cluster.wait_for(serving, "a leader")[0].send(signal.SIGKILL)


async def test_no_seat_is_sold_twice_when_the_leader_is_killed(tmp_path, monkeypatch):
    database = tmp_path / "seats.db"
    seats = iter(range(SEATS))
    replies = []

    async def buy(seat, number):
        customer = f"customer-{number}"
        while True:
            async with http.put(f"{(first, second)[number % 2]}/seats/{seat}/{customer}") as response:
                if response.status not in (423, 503):
                    replies.append((seat, customer, response.status, await response.json()))
                    return
            await asyncio.sleep(0.05)

    async def load():
        for seat in seats:
            if seat == SEATS // 3:
                await asyncio.to_thread(kill_leader, cluster)
            await asyncio.gather(*(buy(seat, number) for number in range(CUSTOMERS)))

    with DevCluster(3) as cluster:
        cluster.wait_for(cluster.view, "a leader")
        monkeypatch.setenv("TICKETING_CONFIG", str(cluster.config))
        with service(database) as first, service(database) as second:
            async with asyncio.timeout(90), aiohttp.ClientSession() as http:
                await asyncio.gather(*(load() for _ in range(6)))
        assert sum(node.running() for node in cluster.nodes) == 2

    sales = recorded_sales(database)
    assert [seat for seat, _ in sales] == list(range(SEATS))
    for seat, customer, status, body in replies:
        owner = sales[seat][1]
        assert (status, body["owners"]) == (200 if customer == owner else 409, {str(seat): owner})


async def test_no_seat_is_sold_twice_in_a_rush(tmp_path, monkeypatch):
    """Up to 2,000 customers arrive within a second, and each wants two adjacent seats of 40."""
    database, choices = tmp_path / "seats.db", random.Random(1)
    confirmed, statuses = [], set()

    async def buy():
        seat, customer = choices.randrange(39), f"customer-{choices.getrandbits(64)}"
        async with http.put(
            f"{choices.choice([first, second])}/seats/{seat},{seat + 1}/{customer}"
        ) as response:
            await response.read()
            statuses.add(response.status)
            if response.status == 200:
                confirmed.extend([(seat, customer), (seat + 1, customer)])

    with TemporaryNode() as node:
        monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
        with service(database) as first, service(database) as second:
            async with aiohttp.ClientSession() as http:
                await arrive(buy, 2_000, 1, time.monotonic_ns)

    sales = recorded_sales(database)
    assert {200, 423} <= statuses <= {200, 409, 423}
    assert len(dict(sales)) == len(sales)
    assert sorted(confirmed) == sales


async def test_a_held_seat_blocks_no_other_seat(tmp_path, monkeypatch):
    async def put(seats):
        async with http.put(f"{url}/seats/{seats}/{seats}") as response:
            return response.status

    with TemporaryNode() as node:
        monkeypatch.setenv("TICKETING_CONFIG", str(node.config))
        with service(tmp_path / "seats.db") as url:
            async with aiohttp.ClientSession() as http, node.broker().lock("seat/1"):
                statuses = [await put(seats) for seats in ("1,2,3,4", "4,5,6,7", "2,3", "7,8", "8")]
    assert statuses == [423, 200, 200, 409, 200]


async def test_an_outage_is_503(tmp_path, monkeypatch):
    monkeypatch.setenv("TICKETING_ADDRS", "127.0.0.1:1")
    with service(tmp_path / "seats.db") as url:
        async with aiohttp.ClientSession() as http:
            for seats in ("1", "1,2"):
                async with http.put(f"{url}/seats/{seats}/customer") as response:
                    assert response.status == 503
