"""`locks stats` agrees with the clients' own records, through a crash and in stored files.

Run with -s for the figures.
"""

import asyncio
import contextlib
import json
import math
import shlex
import sqlite3
import time
from itertools import batched
from random import Random

import pytest

from tests.support.cluster import PROJECT, as_if_upgraded, checkout, run_ticketing, until_queued
from tests.support.releases import RELEASES, restart
from ticketing import TicketBroker, TicketError
from ticketing.server.history.blocks import SPAN_TOKENS

JOBS = 60


async def locks(cluster, line, program=PROJECT):
    words = ("locks", *line.split(), "--config", ".")
    done = await asyncio.to_thread(run_ticketing, *words, folder=cluster.folder, within_s=60, program=program)
    code, out, err = done
    assert code == 0, err
    return [json.loads(each) for each in out.splitlines()]


async def run_jobs(broker, key, permits, on_grant=lambda _number: None, weights=(1,)):
    """Run the same jobs each time, a little faster than three permits can serve them. Return their waits and holds."""
    draw, waits_ms, holds_ms = Random(1), [], []

    async def job(number, after_s, hold_s):
        await asyncio.sleep(after_s)
        asked_s = time.monotonic()
        async with broker.semaphore(key, permits, weight=weights[number % len(weights)], wait=120, lease=60):
            granted_s = time.monotonic()
            on_grant(number)
            await asyncio.sleep(hold_s)
        holds_ms.append(1_000 * (time.monotonic() - granted_s))  # The cluster has confirmed the release.
        waits_ms.append(1_000 * (granted_s - asked_s))

    # Each burst leaves a queue, also with four permits.
    await asyncio.gather(*(job(n, n // 20 * 7 + n % 20 * 0.05, draw.uniform(0.8, 1.8)) for n in range(JOBS)))
    return waits_ms, holds_ms


def spread(values):
    return [round(sorted(values)[math.ceil(len(values) * each / 100) - 1]) for each in (50, 95, 100)]


def shown(row, subject):
    return [row[f"{subject}_{name}_ms"] for name in ("median", "p95", "max")]


async def test_figures_match_the_clients_records_through_a_crash_of_the_leader(cluster):
    leader, loop = await cluster.wait_healthy(), asyncio.get_running_loop()

    def crash(number):
        if number == JOBS // 2:  # A moment later, so that the crash does not swallow a grant's reply.
            loop.call_later(0.02, leader.kill)

    async with TicketBroker(cluster.addresses, token=cluster.token) as broker:
        waits_ms, holds_ms = await run_jobs(broker, "staging", 3, crash)
    assert not leader.running
    (row,) = await locks(cluster, "stats staging -o jsonl")
    print("waits", shown(row, "wait"), spread(waits_ms), "holds", shown(row, "hold"), spread(holds_ms))
    assert (row["grants"], row["unknown_waits"], row["gave_up"], row["limit"]) == (JOBS, 0, 0, 3)
    assert shown(row, "wait") == pytest.approx(spread(waits_ms), rel=0.05, abs=50)
    assert shown(row, "hold") == pytest.approx(spread(holds_ms), rel=0.05, abs=50)


async def test_estimate_for_more_permits_matches_a_real_run(cluster):
    await cluster.wait_healthy()
    async with TicketBroker(cluster.addresses, token=cluster.token) as broker:
        runs = [run_jobs(broker, f"pool{limit}", limit) for limit in (3, 4)]
        runs += [run_jobs(broker, f"pool{limit}", limit, weights=(1, 2, 4)) for limit in (8, 10)]
        _, (four_ms, _), _, (ten_ms, _) = await asyncio.gather(*runs)
    for limit, more, real_ms in ((3, 4, four_ms), (8, 10, ten_ms)):
        (row,) = await locks(cluster, f"stats pool{limit} --what-if-limit {more} -o jsonl")
        print(limit, shown(row, "wait"), "estimate", shown(row, "estimate_wait"), "real", spread(real_ms))
        assert shown(row, "estimate_wait") == pytest.approx(spread(real_ms), rel=0.1, abs=100)


async def test_the_command_after_an_estimate_applies_it_and_a_pause_adds_no_wait(cluster):
    async def run(*words):
        code, _, err = await asyncio.to_thread(
            run_ticketing, *words, "--config", ".", folder=cluster.folder, within_s=60
        )
        assert code == 0, err
        return err

    await cluster.wait_healthy()
    async with TicketBroker(cluster.addresses, token=cluster.token) as broker:
        first = await broker.semaphore("gpu", 1).acquire()
        hint = (await run("locks", "stats", "gpu", "--what-if-limit", "3")).splitlines()[-1]
        assert "remove the limit from every caller" in hint
        assert "states the limit 1" in await run(*shlex.split(hint.partition(": ticketing ")[2]))
        with pytest.raises(TicketError):
            await broker.semaphore("gpu", 1, wait=1).acquire()
        second = await broker.semaphore("gpu", wait=1).acquire()
        await run("pool", "disable", "gpu", "0", "--reason", "fan broken")
        await run("locks", "pause", "gpu", "--reason", "incident")
        waiting = asyncio.create_task(broker.semaphore("gpu", wait=60).acquire())
        with pytest.raises(TicketError):
            await broker.semaphore("gpu", wait=2).acquire()
        await run("locks", "resume", "gpu")
        for ticket in (await waiting, first, second):
            await ticket.release()
    (row,) = await locks(cluster, "stats gpu -o jsonl")
    names = "grants", "gave_up", "gave_up_paused", "limit", "in_service", "controls_known"
    assert [row[name] for name in names] == [3, 1, 1, 3, 2, True]
    assert row["wait_max_ms"] < 1_000 < 2_000 <= row["paused_ms"]
    notes = await run("locks", "stats", "gpu", "--what-if-limit", "4")
    assert ("states the limit 1" in notes, "1 disabled slot" in notes) == (True, True)


@pytest.mark.parametrize("commit", [RELEASES["1.10.0"]])
async def test_a_history_that_1_10_has_extended_opens_with_every_grant_and_wait(
    make_cluster, previous, open_session
):
    """Such files come from a rollback of 2.0. The libraries refuse 1.10, so the test speaks the wire protocol."""
    cluster = make_cluster(1, program=checkout(RELEASES["2.0.0"]))
    as_if_upgraded(cluster.folder)
    cluster.start()
    node = await cluster.leader()

    async def queue():
        """Let one call give up, and one wait."""
        async with (
            TicketBroker(cluster.addresses, token=cluster.token) as broker,
            TicketBroker(cluster.addresses, token=cluster.token) as other,
        ):
            held = await broker.semaphore("pool", 1).acquire()
            with pytest.raises(TicketError):
                await other.semaphore("pool", 1, wait=1).acquire()
            waiting = asyncio.create_task(other.semaphore("pool", 1).acquire())
            await until_queued(cluster, "pool", 1)
            await held.release()
            await (await waiting).release()

    def stored(query):
        with contextlib.closing(sqlite3.connect(next(cluster.folder.rglob("grants-2.sqlite3")))) as db:
            return db.execute(query).fetchone()[0]

    export = "history --prefix p -o jsonl"
    orphans = "SELECT count(*) FROM waits WHERE id NOT IN (SELECT id FROM blocks)"
    async with TicketBroker(cluster.addresses, token=cluster.token) as broker:
        # 1.10 merges the blocks of 2.0 if it adds many small ones to their span. A search makes it write one.
        while (skipped := await broker.acquire("skipped", 30, 30, 0)).token % SPAN_TOKENS > SPAN_TOKENS // 2:
            await skipped.release()
        await skipped.release()
        await queue()
        tickets = [await broker.acquire(f"plain/{number}", 30, 250, 0) for number in range(600)]
        before = await locks(cluster, export)
        assert [row["limit"] for row in before if row["waited_ms"] is not None] == [1, 1] + [None] * 600
        for ticket in tickets:
            ticket.detach()

    await restart(node, previous)
    session = await open_session(await cluster.leader())
    for some in batched(enumerate(tickets), 100, strict=True):
        for number, ticket in some:
            assert (await session.release(ticket.token, b"plain/%d" % number)).what == "R"
        await node.admin_request("GET", "/v1/history?limit=1")
    for _ in range(2):
        permit = await session.acquire_group([b"pool"], 30, 30, limit=1)
        assert (await session.release(permit.token, b"pool")).what == "R"
    old = await locks(cluster, export, program=previous)
    assert old[:2] == [{name: row[name] for name in old[0]} for row in before[:2]]
    assert [row["outcome"] for row in old] == ["released"] * 604
    node.terminate()
    assert await node.ended(30) == 0
    assert "history damaged" not in node.log.read_text()
    assert stored(orphans) > 0

    node.program = PROJECT
    node.start()
    await cluster.leader()
    await queue()
    after = await locks(cluster, export)
    assert [{name: row[name] for name in old[0]} for row in after[:604]] == old
    assert [row["waited_ms"] for row in after[:604]] == [row["waited_ms"] for row in before] + [None, None]
    (row,) = await locks(cluster, "stats pool -o jsonl")
    assert (row["grants"], row["unknown_waits"], row["gave_up"]) == (6, 2, 2)
    calls = await locks(cluster, "history --kind timed_out,cancelled -o jsonl")
    assert [(call["key"], call["limit"], call["waited_ms"] >= 900) for call in calls] == [
        ("pool", 1, True)
    ] * 2
    node.terminate()
    assert await node.ended(30) == 0
    assert stored(orphans) == 0
