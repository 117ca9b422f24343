"""The inspecting commands against real node logic, with the first configured node in each role and state."""

import asyncio
import contextlib
import json
import re

import pytest

from tests.cli.inspect.virtual_admin import VIEWER, VirtualAdmin
from tests.support.waiting import until
from ticketing.common.units import MS, SECOND
from ticketing.operate.api_client.client import AdminClient
from ticketing.operate.api_client.events import EventFeed
from ticketing.protocol import frames
from ticketing.server.node.events import EVENTS_MAX


@pytest.fixture
async def cluster(isolated, tmp_path):
    async with VirtualAdmin(tmp_path) as cluster:
        yield cluster


async def keys(cluster, options=""):
    return [lock["key"] for lock in (await cluster.cli(f"locks list {options} -o json"))["locks"]]


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize(
    "state", ["leader", "follower", "cut off", "deposed", "dead", "not a member", "rejoined"]
)
async def test_answers_do_not_depend_on_the_first_node(cluster, state):
    first = cluster.leader if state in ("leader", "deposed") else cluster.followers[0]
    first.cut = state in ("cut off", "deposed", "not a member")
    if state == "deposed":  # It still believes that it leads.
        first.pause()
    if state in ("dead", "not a member", "rejoined"):
        await cluster.crash(first)
    if state in ("not a member", "rejoined"):
        await cluster.boot(first)
    cluster.world.run(8 * SECOND)
    cluster.configure(first, VIEWER)
    if state == "deposed":
        assert first.up.status().serving
        cluster.machines.remove(first)
    cluster.ask(cluster.client("job web-1 7"), "report")
    cluster.ask(cluster.client("job web-2 7"), "report")

    for options in ("", "--sort age", "--sort lease", "--sort queue", "--holder web-1"):
        found = await cluster.cli(f"locks list {options} -o json")
        assert ([(lock["key"], lock["waiting"]) for lock in found["locks"]], found["stale"]) == (
            [("report", 1)],
            False,
        )
    assert (await cluster.cli("locks show report -o json"))["waiting"] == 1
    clients = (await cluster.cli("clients -o json"))["clients"]
    assert [(one["name"], one["locks"], one["waiting"]) for one in clients] == [
        ("job web-1 7", 1, 0),
        ("job web-2 7", 0, 1),
    ]
    history = await cluster.cli("locks history --holder web-1 -o json")
    assert ([event["key"] for event in history["events"]], history["stale"], history["gaps"]) == (
        ["report"],
        False,
        [],
    )
    assert f"{cluster.leader.spec.name} is the leader in term" in await cluster.cli("events --all")


async def test_without_a_leader_answers_say_that_they_may_be_stale(cluster):
    cluster.ask(cluster.client("job web-1 7"), "report")
    for machine in (cluster.followers[0], cluster.leader):
        await cluster.cli("locks history")
        await cluster.crash(machine)
    cluster.world.run(5 * SECOND)
    for command, code in (("locks list", 7), ("locks history", 0)):
        text = await cluster.cli(command, code)
        assert ("report" in text, "no leader answered" in text) == (True, True)
    assert (await cluster.cli("locks list other/ -o json", 7))["stale"]
    assert "nothing was revoked" in await cluster.cli("locks revoke --holder web-1 --reason r --yes", 7)
    assert "cannot reach a majority" in await cluster.cli("events")


async def test_a_pipe_gets_whole_lists_and_an_export_has_every_held_lock(cluster, monkeypatch, tmp_path):
    for module in ("protocol.reports.models", "operate.api_client.leader", "cli.commands.locks.options"):
        monkeypatch.setattr(f"ticketing.{module}.PAGE_MAX", 2)
    for module in ("history", "scans"):
        monkeypatch.setattr(f"ticketing.server.node.management.{module}.SLICE", 4)
    shards = [f"shard/{number}" for number in range(7)]
    for key in shards:
        cluster.ask(cluster.client(key), key)
    for name in "abcde":
        cluster.ask(cluster.client(name), "pool", limit=5)
    cluster.ask(cluster.client("set"), "x", "y")
    assert await keys(cluster, "shard/") == shards
    assert len((await cluster.cli("locks show pool -o json"))["permits"]) == 5

    async def exported(options=""):
        text = await cluster.cli(f"locks history --export jsonl {options}")
        return [json.loads(line)["key"] for line in text.splitlines() if line.startswith("{")]

    everything = [*shards, *["pool"] * 5, "x", "y"]
    assert await exported() == everything
    for file in list(tmp_path.rglob("grants-2.sqlite3")):  # The limits delete old entries in the same way.
        file.unlink()
    assert await exported() == everything
    assert [await exported(each) for each in ("y", "--holder shard/6", "--kind released")] == [
        ["y"],
        shards[6:],
        [],
    ]


async def test_search_for_a_moment_names_the_later_end(cluster):
    holder = cluster.client("deploy")
    cluster.ask(holder, "prod")
    moment_ms = cluster.leader.wall_ns() // MS
    cluster.world.run(4 * SECOND)
    holder.send(frames.encode_release(holder.token(), b"prod"))
    cluster.world.run(200 * MS)
    (row,) = (
        line
        for line in (await cluster.cli(f"locks history prod --until {moment_ms}")).splitlines()
        if "deploy" in line
    )
    assert re.search(r"granted .* 4\.\d s +released at 2027-", row), row


async def test_sorted_lists_search_beyond_the_head_of_their_order(cluster, monkeypatch):
    for name in ("lock_search.HEAD_MAX", "lock_search.SLICE", "scans.SLICE"):
        monkeypatch.setattr(f"ticketing.server.node.management.{name}", 2)
    shop, billing = cluster.client("shop"), cluster.client("billing")
    for number in range(15):
        cluster.ask(shop, f"seat/{number % 5}")
    for key, lease in (("b/old", 200), ("b/short", 100), ("b/new", 150), ("b/new", 9)):
        cluster.ask(billing, key, lease=lease)
    for selection in ("b/", "--holder billing"):
        assert await keys(cluster, f"{selection} --sort age") == ["b/old", "b/short", "b/new"]
        assert await keys(cluster, f"{selection} --sort lease --limit 2") == ["b/short", "b/new"]
        assert await keys(cluster, f"{selection} --sort queue") == ["b/new"]
    assert "truncated" in await cluster.cli("locks list b/ --sort age --limit 2")
    assert "truncated" not in await cluster.cli("locks list b/ --sort age --limit 3")
    assert "no matching key has waiters" in await cluster.cli("locks list b/old --sort queue")


@pytest.mark.parametrize(("releaser", "who"), [("payroll", None), ("colleague", "colleague at 10.0.0.9")])
async def test_followers_know_who_released_anothers_lock(cluster, releaser, who):
    holder = cluster.client("payroll")
    cluster.ask(holder, "nightly")
    cluster.ask(cluster.client("next"), "nightly")
    cluster.client(releaser).send(frames.encode_release(holder.token(), b"nightly"))
    cluster.world.run(200 * MS)
    await cluster.crash(cluster.leader)
    (event,) = (await cluster.cli("locks history nightly --kind released -o json"))["events"]
    assert (event["name"], event["who"]) == ("payroll", who)


async def test_revoking_a_dead_host_frees_its_locks_sets_and_permits(cluster):
    dead, alive = cluster.client("shop web-1 7"), cluster.client("shop web-10 7")
    cluster.ask(dead, "plain")
    cluster.ask(dead, "set/a", "set/b")
    for client in (alive, dead):
        cluster.ask(client, "pool", limit=3)
    cluster.ask(alive, "plain")
    dead.close()
    cluster.world.run(10 * MS)
    assert (await cluster.cli("clients --holder web-1")).split()[-7:] == [
        "shop",
        "web-1",
        "7",
        "disconnected",
        "-",
        "3",
        "0",
    ]
    listed = await cluster.cli("locks revoke --holder shop --reason dead", 2)
    assert ("web-10 7 is still connected" in listed, "web-1 7 is still" in listed) == (True, False)
    command = "locks revoke --holder web-1 --reason dead"
    assert "set of 2" in await cluster.cli(command, 2)  # It lists them, but has no terminal to ask on.
    cluster.configure(cluster.followers[0], VIEWER)
    assert "read-only" in await cluster.cli(f"{command} --yes", 8)
    cluster.configure(cluster.followers[0])
    grants = (await cluster.cli(f"{command} --yes -o json"))["grants"]
    assert [(grant["key"], grant["revoked"]) for grant in grants] == [
        ("plain", True),
        ("pool", True),
        ("set/a", True),
    ]
    assert await keys(cluster) == await keys(cluster, "--holder web-10") == ["plain", "pool"]
    await cluster.cli(f"{command} --yes", 10)
    events = map(json.loads, (await cluster.cli("events --json")).splitlines())
    assert [event["key"] for event in events if event["kind"] == "lock"] == ["plain", "pool", "set/a"]


async def test_grants_made_during_the_confirmation_are_not_revoked(cluster, monkeypatch):
    client, loop = cluster.client("shop"), asyncio.get_running_loop()
    cluster.ask(client, "again")
    token = client.token()
    cluster.ask(client, "listed")

    async def meanwhile():
        client.send(frames.encode_release(token, b"again"))
        cluster.ask(client, "again")
        cluster.ask(client, "new")

    monkeypatch.setattr(
        "ticketing.cli.commands.locks.revoke.confirm",
        lambda *_, **__: asyncio.run_coroutine_threadsafe(meanwhile(), loop).result(),
    )
    assert "revoked 1 of 2 grants; 1 had already ended" in await cluster.cli(
        "locks revoke --holder shop --reason r"
    )
    assert await keys(cluster) == ["again", "new"]


async def test_following_events_survives_the_leader_and_repeats_nothing(cluster, monkeypatch):
    monkeypatch.setattr("ticketing.operate.api_client.events.RETRY_S", 0.01)
    leader, seen = cluster.leader, []
    cluster.ask(cluster.client("job"), "before", lease=1)
    cluster.world.run(2 * SECOND)
    async with AdminClient(cluster.access) as client:
        feed = EventFeed(client)
        following = asyncio.create_task(feed.follow((await feed.recent(50)).replies, seen.append))
        await cluster.crash(leader)
        await until(lambda: any(each.event.what == "unreachable" for each in seen), "the outage")
        await cluster.boot(leader)
        cluster.world.run(8 * SECOND)
        cluster.ask(cluster.client("job"), "after", lease=1)
        cluster.world.run(2 * SECOND)
        await until(lambda: {"reachable", "expired"} <= {each.event.what for each in seen}, "the events")
        following.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await following
    assert [each.event.key for each in seen if each.event.kind == "lock"] == ["after"]


async def test_election_and_failure_outlast_the_memory_of_every_node(cluster):
    failed = cluster.leader
    cluster.ask(cluster.client("job"), "forgotten", lease=1)
    cluster.world.run(2 * SECOND)
    await cluster.crash(failed)
    cluster.world.run(5 * SECOND)
    before = await cluster.cli("events --limit 0")
    for machine in (cluster.leader, *cluster.followers):
        for _ in range(EVENTS_MAX):
            machine.up.events.add("session")
    after = await cluster.cli("events --limit 0")
    for text in (
        f"{cluster.leader.spec.name} is the leader",
        f"{failed.spec.name}, the leader, stopped answering",
        "forgotten expired",
    ):
        assert after.count(text) == before.count(text) > 0


async def test_events_from_the_grants_have_the_keys_of_streamed_ones(cluster, monkeypatch):
    # Nodes of version 1.2 store grants but no events.
    monkeypatch.setattr("ticketing.server.history.worker.is_lasting", lambda _event: False)
    job = cluster.client("job")
    cluster.ask(job, "stuck")
    await cluster.cli(f"locks revoke stuck {job.token()} --reason hung --yes")
    cluster.ask(job, "forgotten", lease=1)
    cluster.world.run(2 * SECOND)

    async def ends():
        events = map(json.loads, (await cluster.cli("events --json")).splitlines())
        return {event["what"]: (set(event), event["message"]) for event in events if event["kind"] == "lock"}

    streamed = await ends()
    assert set(streamed) == {"expired", "revoked"}
    for machine in (cluster.leader, *cluster.followers):
        for _ in range(EVENTS_MAX):
            machine.up.events.add("session")
    assert await ends() == streamed


async def test_unknown_holder_gets_similar_names(cluster):
    for name in ("billing web-1 7", "report db-2 9"):
        cluster.ask(cluster.client(name), name[0])
    assert "similar names: 'billing web-1 7'\n" in await cluster.cli("locks history --holder Biling")


async def test_export_has_each_key_of_a_set_and_who_ended_it(cluster, monkeypatch):
    monkeypatch.setattr("ticketing.server.history.database.PAGE_MAX", 2)
    shop = cluster.client("shop")
    cluster.ask(cluster.client("worker"), "pool", limit=2)
    cluster.ask(shop, "a", "b", "c")
    cluster.client("support").send(frames.encode_release(shop.token(), b"a"))
    cluster.ask(shop, "last", lease=1)
    cluster.world.run(2 * SECOND)

    async def exported(options=""):
        lines = (await cluster.cli(f"locks history --export jsonl {options}")).splitlines()
        rows = [json.loads(line) for line in lines if line.startswith("{")]
        return [(row["key"], row["outcome"], row["slot"], row["who"]) for row in rows]

    expired = ("last", "expired", None, None)
    assert await exported() == [
        ("pool", None, 0, None),
        *((key, "released", None, "support at 10.0.0.9") for key in "abc"),
        expired,
    ]
    assert await exported("--kind expired") == await exported("last") == [expired]
