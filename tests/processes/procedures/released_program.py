"""The grants that must survive an upgrade. A released Python library takes most of them."""

import asyncio
import json
import sys

from tests.support.packages import run
from ticketing import TicketBroker

PROGRAM = """
import json, sys, ticketing
with ticketing.TicketBroker.from_config(sys.argv[1]) as broker:
    locks = [
        ("noted", broker.lock("noted", lease=250, note="row 4")),
        ("left", broker.lock_all(["left", "right"], lease=250)),
        ("pool", broker.semaphore("pool", 3, lease=250, allow_other_limits=True)),
        ("pool", broker.semaphore("pool", 5, lease=250, allow_other_limits=True)),
        ("menu", broker.lock("menu", lease=250, shared=True)),
    ]
    for key, token in json.loads(sys.argv[2]):
        assert broker.release_sync(key, token), key
    tickets = [(key, lock.acquire_sync()) for key, lock in locks]
    for _, ticket in tickets:
        ticket.detach()
    print(json.dumps([(key, ticket.token) for key, ticket in tickets]))
"""


async def take_each_kind(cluster, program, release=()):
    """Release the grants in `release` first. Return the key and the fencing token of each new grant."""
    words = (sys.executable, "-c", PROGRAM, cluster.folder, json.dumps(release))
    return json.loads(await asyncio.to_thread(run, *words, cwd=program))


async def held_locks(cluster):
    fields = ("key", "keys", "token", "name", "note", "limit", "slot", "shared", "lease_s", "granted_at_ms")
    listed = await (await cluster.wait_healthy(60)).admin_request("GET", "/v1/locks")
    # `slot_ranges` shows a weight. Releases without weights omit it, and later ones send null for a single permit.
    return [{field: lock.get(field) for field in (*fields, "slot_ranges")} for lock in listed["locks"]]


async def take_weighted(cluster, weight):
    """Take several permits of one semaphore, and return their slots. The grant stays held."""
    async with TicketBroker.from_config(cluster.folder) as broker:
        ticket = await broker.semaphore("gpu", 8, weight=weight, lease=250, wait=60).acquire()
        ticket.detach()
        return ticket.slots
