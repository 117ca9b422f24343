"""A workload for the published client (PyPI `ticketing` 0.3.0), run in its own process.

Usage: python published_client_job.py ADDRESSES PAIRS, with the client token in JOB_TOKEN. It prints progress
lines and then a JSON report. It imports nothing from this project.
"""

import asyncio
import importlib
import json
import os
import random
import sys
import time
from typing import Any

# An import statement would make type checkers use our alias package, whose `acquire` differs.
published: Any = importlib.import_module("saro_ticketing")

WORKERS = 4
KEYS = [f"좌석/{number}" for number in range(4)]
WAIT_S = 60
LEASE_S = 30
PROGRESS_EVERY = 100
"""Pairs per progress line."""


class Job:
    """Workers that increment counters non-atomically under their locks."""

    def __init__(self, broker: Any, pairs: int) -> None:
        self.broker = broker
        self.pairs = pairs
        self.counters = dict.fromkeys(KEYS, 0)
        self.done = dict.fromkeys(KEYS, 0)
        self.holders = dict.fromkeys(KEYS, 0)
        self.overlaps = 0
        self.contended = 0
        self.not_released = 0
        self.requested: dict[str, list[int]] = {key: [] for key in KEYS}
        self.granted: dict[str, list[int]] = {key: [] for key in KEYS}
        self.tokens: dict[str, list[int]] = {key: [] for key in KEYS}
        self.requests = 0
        self.pairs_done = 0

    async def work(self, number: int) -> None:
        rng = random.Random(number)
        for _ in range(self.pairs):
            key = rng.choice(KEYS)
            request = self.requests
            self.requests += 1
            # Nothing is awaited before the request is written, so this is the order on the wire.
            self.requested[key].append(request)
            if self.holders[key]:
                self.contended += 1
            ticket = await self.broker.acquire(key, WAIT_S, LEASE_S)
            self.granted[key].append(request)
            self.tokens[key].append(ticket.token)
            self.overlaps += self.holders[key]
            self.holders[key] += 1
            seen = self.counters[key]
            await asyncio.sleep(0)
            self.counters[key] = seen + 1
            self.done[key] += 1
            self.holders[key] -= 1
            if not await ticket.release():
                self.not_released += 1
            self.pairs_done += 1
            if self.pairs_done % PROGRESS_EVERY == 0:
                print(self.pairs_done, flush=True)

    def report(self, seconds: float) -> dict[str, Any]:
        tokens = [token for held in self.tokens.values() for token in held]
        return {
            "client": published.__file__,
            "pairs": len(tokens),
            "seconds": round(seconds, 2),
            "counters_right": self.counters == self.done and sum(self.done.values()) == WORKERS * self.pairs,
            "overlaps": self.overlaps,
            "contended": self.contended,
            "not_released": self.not_released,
            "tokens_unique": len(set(tokens)) == len(tokens),
            "tokens_rising": all(held == sorted(held) for held in self.tokens.values()),
            "in_order": self.requested == self.granted,
        }


async def main() -> None:
    addresses, pairs = sys.argv[1].split(","), int(sys.argv[2])
    broker = published.TicketBroker(addresses, token=os.environ["JOB_TOKEN"])
    assert await broker.wait_ready(WAIT_S), "no session"
    # After this the client knows the leader and uses one session for all requests.
    ticket = await broker.acquire("first", WAIT_S, LEASE_S)
    await ticket.release()
    job = Job(broker, pairs)
    began = time.perf_counter()
    await asyncio.gather(*(job.work(number) for number in range(WORKERS)))
    print(json.dumps(job.report(time.perf_counter() - began)))


asyncio.run(main())
