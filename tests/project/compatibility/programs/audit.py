"""An audit compares the shop's own records with the history's export and searches, right after a sale."""

import asyncio
import csv
import json
import os
import subprocess
import sys
from pathlib import Path

from ticketing import TicketBroker

SEATS, BUYERS = 5_000, 50
CLUSTER = Path(os.environ["TICKETING_CONFIG"]).parent


async def sell():
    sales, unsold = [], iter(range(SEATS))

    async def buyer():
        for seat in unsold:
            key, note = f"hall-{seat % 3}/좌석-{seat}", f"order {seat}"
            async with shop.lock(key, wait=60, lease=60, note=note) as ticket:
                sales.append((ticket.token, key, note))

    async with TicketBroker.from_config(name="shop web-1") as shop:
        await asyncio.gather(*(buyer() for _ in range(BUYERS)))
    return sorted(sales)


def history(*options):
    command = [sys.executable, "-m", "ticketing", "locks", "history", "--config", CLUSTER, *options]
    done = subprocess.run(command, cwd=CLUSTER, capture_output=True, encoding="utf-8-sig", check=True)
    assert "warning" not in done.stderr, done.stderr
    return done.stdout.splitlines()


def exported(*options):
    rows = map(json.loads, history("--export", "jsonl", *options))
    return [(int(row["token"]), row["key"], row["note"]) for row in rows]


def searched(*options):
    found = json.loads("".join(history("--json", *options)))
    assert found["gaps"] == []
    return [(event["what"], int(event["token"])) for event in found["events"]]


sales = asyncio.run(sell())
assert exported() == sales
assert exported("--prefix", "hall-1/") == [sale for sale in sales if sale[1].startswith("hall-1/")]
assert [row["key"] for row in csv.DictReader(history("--export", "csv"))] == [key for _, key, _ in sales]
token, key, note = sales[17]
for options in ([key], ["--note", note], ["--token", str(token)], ["--holder", "web-1", "--note", note]):
    assert searched(*options) == [("released", token), ("granted", token)], options
assert searched("--holder", "web") == searched("--note", "shop") == []
