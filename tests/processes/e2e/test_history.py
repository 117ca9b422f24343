"""The history is a complete record of a sale, also through a crash and an upgrade."""

import asyncio
import json
import shutil
import time

import pytest

from tests.support.cluster import PROJECT, run_ticketing, wait_status
from tests.support.releases import LAST_RELEASE, restart
from tests.support.waiting import until_async
from ticketing import TicketBroker

PLANNED_PER_S = 5_000
BUYERS = 64


async def sell(cluster, seats, halfway=lambda: None, lease=60):
    """Return the buyers' own records: the fencing token, the key and the note of each sale."""
    sales, unsold, began_s = [], iter(range(seats)), time.monotonic()

    async def buyer(broker):
        for seat in unsold:
            await asyncio.sleep(began_s + seat / PLANNED_PER_S - time.monotonic())
            key, note = f"seat/{seat}", f"order {seat}"
            async with broker.lock(key, wait=60, lease=lease, note=note) as ticket:
                sales.append((ticket.token, key, note))
                if seat == seats // 2:
                    halfway()

    tls = str(cluster.nodes[0].ca) if cluster.nodes[0].tls() else "off"
    async with TicketBroker(cluster.addresses, token=cluster.token, name="shop", tls=tls) as broker:
        await asyncio.gather(*(buyer(broker) for _ in range(BUYERS)))
    return sorted(sales)


async def history(cluster, *options, program=PROJECT, exits=0):
    """Return the JSON lines and the remarks of `locks history`."""
    code, out, err = await asyncio.to_thread(
        run_ticketing,
        "locks",
        "history",
        "--config",
        ".",
        *options,
        folder=cluster.folder,
        within_s=60,
        program=program,
    )
    assert code == exits, err
    return [json.loads(line) for line in out.splitlines()], err


def as_sales(rows):
    assert {(row["name"].split()[0], row["outcome"]) for row in rows} == {("shop", "released")}
    return [(int(row["token"]), row["key"], row["note"]) for row in rows]


async def test_export_matches_the_buyers_records_through_a_crash_of_the_leader(cluster):
    leader = await cluster.wait_healthy()
    sales = await sell(cluster, 20_000, leader.kill)
    leader.start()
    await cluster.wait_healthy()
    rows, remarks = await history(cluster, "--export", "jsonl")
    # The crash can swallow each buyer's reply. Its library then cancels that grant and asks again, so the seat has two.
    grants = as_sales(rows)
    assert sorted({key: (token, key, note) for token, key, note in grants}.values()) == sales
    assert len(set(grants)) == len(grants) <= len(sales) + BUYERS
    assert "warning" not in remarks


async def test_nodes_that_lose_their_volumes_in_turn_copy_the_history_over_tls(make_cluster):
    cluster = make_cluster(3, ["--tls"])
    cluster.start()
    await cluster.wait_healthy()
    sales = await sell(cluster, 5_000)
    for node in cluster.nodes:
        node.kill()
        shutil.rmtree(node.folder / "state" / "history")
        node.start()
        await cluster.wait_healthy(60)

        async def has_copied(node=node):
            kept = (await wait_status(node))["process"]["history"]
            return kept["copied_bytes"] > 10_000 and not kept["gaps"]

        await until_async(has_copied, f"{node.place} has copied the history", 60)
    rows, remarks = await history(cluster, "--export", "jsonl", "--since", "1h")
    assert (as_sales(rows), "warning" in remarks) == (sales, False)


async def test_export_fails_after_a_crash_of_all_nodes_but_not_after_a_stop(cluster):
    async def run(*words):
        done = await asyncio.to_thread(run_ticketing, *words, folder=cluster.folder, within_s=90)
        assert done.status == 0, done

    async def start():
        cluster.start()
        await asyncio.gather(*map(wait_status, cluster.nodes))

    async def export(*options, exits=0):
        rows, remarks = await history(cluster, "--export", "jsonl", *options, exits=exits)
        assert as_sales(rows) == sales
        return remarks

    await cluster.wait_healthy()
    sales = await sell(cluster, 10, lease=5)
    assert "warning" not in await export("--since", "1h")  # Nothing was granted before the cluster began.
    await run("node", "stop", "--all", "--no-resume", "--yes")
    for node in cluster.nodes:
        await node.ended(30)
    await start()
    await run("form", "--yes")
    await cluster.wait_healthy(60)
    assert "the nodes were stopped" in await export("--since", "1h")
    for node in cluster.nodes:
        node.kill()
    await start()
    assert "1 gap" in await export(exits=9)
    await run("form", "--yes")
    await cluster.wait_healthy(60)
    assert "1 gap" in await export(exits=9)
    await history(cluster, "--json", "--since", "1h", exits=9)
    await export("--allow-gaps")


@pytest.mark.parametrize("commit", [LAST_RELEASE])
async def test_either_command_reads_either_node_and_the_file_opens_whole(make_cluster, previous):
    cluster = make_cluster(1, program=previous)
    cluster.start()
    node = await cluster.leader()
    sales = await sell(cluster, 1_200)
    exported, _ = await history(cluster, "--export", "jsonl")
    assert as_sales(exported) == sales
    token, key, note = sales[17]
    for program in (PROJECT, previous):
        await restart(node, program)
        await cluster.leader()
        assert (await history(cluster, "--export", "jsonl", "--since", "1h"))[0] == exported
        (by_key,), _ = await history(cluster, key, "--json", program=previous)
        assert [event["what"] for event in by_key["events"]] == ["released", "granted"]
        for search in (["--note", note], ["--token", str(token)]):
            (found,), _ = await history(cluster, *search, "--json")
            assert found["events"] == by_key["events"]
