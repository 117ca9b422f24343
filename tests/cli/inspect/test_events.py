"""`ticketing events` tells each incident of real nodes once, and `locks history` says when an export is short."""

import asyncio
import contextlib
import json
import re

import msgspec
import pytest

from tests.cli.inspect.virtual_admin import VirtualAdmin
from tests.support.terminal import on_terminal
from tests.support.waiting import until
from ticketing.common.units import MS, SECOND
from ticketing.operate.console.cells import utc
from ticketing.operate.console.text import width_of
from ticketing.protocol import frames
from ticketing.protocol.rights import Rights


@pytest.fixture
async def cluster(isolated, tmp_path):
    async with VirtualAdmin(tmp_path) as cluster:
        for machine in cluster.machines:
            publish_audit(machine)
        cluster.world.run(20 * SECOND)
        yield cluster


def publish_audit(machine):
    """Do what the server does with a node's audit lines."""

    def log(level, event, **fields):
        if level == "audit" and machine.node:
            machine.node.events.add_audit(event, msgspec.to_builtins(fields))

    machine.log = log


async def story(cluster, options=""):
    """Return the sentences after the cluster's start, without their durations."""
    lines = re.findall(r"^[\d-]+ [\d:]+  (.*)", await cluster.cli(f"events {options}"), re.MULTILINE)
    return [re.sub(r"\d+ m?s\b", "T", line) for line in lines if not line.startswith("The cluster started,")]


def now_ms(cluster):
    return cluster.leader.wall_ns() // MS


@pytest.mark.costly
async def test_a_new_cluster_is_one_line(cluster):
    (line,) = (await cluster.cli("events")).splitlines()
    assert line.endswith(f"  The cluster started, with {cluster.leader.spec.name} as the leader.")


@pytest.mark.costly
async def test_killed_leader(cluster):
    killed = cluster.leader
    await cluster.crash(killed)
    cluster.world.run(20 * SECOND)
    await cluster.boot(killed)
    cluster.world.run(10 * SECOND)
    assert await story(cluster) == [
        f"{killed.spec.name}, the leader, stopped answering.",
        f"{cluster.leader.spec.name} is the leader now.",
        f"{killed.spec.name} restarted without saved state, and joined the cluster.",
    ]


@pytest.mark.costly
async def test_frozen_follower(cluster):
    frozen = cluster.followers[0]
    frozen.pause()
    cluster.world.run(20 * SECOND)
    frozen.resume()
    cluster.world.run(10 * SECOND)
    assert await story(cluster) == [
        f"{frozen.spec.name} stopped answering.",
        f"{frozen.spec.name} answered again, after its process was frozen for T.",
    ]


@pytest.mark.costly(quick=1)
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_partition_blames_only_the_minority(cluster, role):
    cut = cluster.leader if role == "leader" else cluster.followers[0]
    others = " and ".join(each.spec.name for each in cluster.machines if each is not cut)
    cut.cut = True
    cluster.world.run(20 * SECOND)
    cut.cut = False
    cluster.world.run(10 * SECOND)
    name, elected = cut.spec.name, [f"{cluster.leader.spec.name} is the leader now."] * (role == "leader")
    assert await story(cluster) == [
        f"{name}{', the leader,' * len(elected)} is running, but is cut off from {others}.",
        *elected,
        f"{name} regained contact with the others after T.",
    ]


@pytest.mark.costly
async def test_lost_majority_is_not_blamed_on_the_clock(cluster):
    survivor, lost = cluster.leader, cluster.followers
    for machine in lost:
        await cluster.crash(machine)
    cluster.world.run(20 * SECOND)
    assert await story(cluster) == [
        f"{lost[0].spec.name} and {lost[1].spec.name} stopped answering.",
        f"{survivor.spec.name} cannot reach a majority, and without one no locks are granted.",
    ]


@pytest.mark.costly
async def test_clock_that_jumps(cluster):
    wrong = cluster.followers[0]
    wrong.wall_offset_ns += 5 * SECOND
    cluster.world.run(20 * SECOND)
    jump, fault = await story(cluster, "--kind clock")
    assert jump == f"The clock of {wrong.spec.name} jumped T ahead."
    assert fault.startswith(f"{wrong.spec.name} fails the clock check")
    assert await story(cluster) == [jump, fault]


async def test_failed_disk(cluster):
    machine = cluster.followers[0]
    for fault in ("no space left on device", ""):
        machine.disk_fault = lambda fault=fault: fault
        cluster.world.run(SECOND)
    assert await story(cluster) == [
        f"{machine.spec.name} cannot write its state directory: no space left on device.",
        f"{machine.spec.name} can write its state directory again.",
    ]


@pytest.mark.costly
async def test_only_long_stalls_are_told(cluster):
    machine = cluster.followers[0]
    for stall_ms in (250, 800, 1_000):
        machine.pause()
        cluster.world.run(stall_ms * MS)
        machine.resume()
        cluster.world.run(5 * SECOND)
    assert f"{machine.spec.name} stalled 2 times in the past 6 s, for up to 1 s." in await cluster.cli(
        "events"
    )
    assert (await cluster.cli("events --all")).count("stalled") == 3


@pytest.mark.costly
async def test_history_that_cannot_be_written(cluster, monkeypatch):
    await cluster.cli("events")
    monkeypatch.setattr("ticketing.server.history.store.FREE_BYTES", 1 << 60)
    await until(
        lambda: all(
            m.up.events.read(m.up.events.newest - 1, 1).events[0].get("fault") for m in cluster.machines
        ),
        "the faults",
    )
    assert f"{cluster.leader.spec.name} cannot record the history of locks: " in await cluster.cli("events")


async def test_pages_fit_a_terminal_and_keep_tokens_whole(cluster):
    key, job = (
        "공연/2027-봄-정기-연주회/1층/가열/좌석-[red]12",
        cluster.client("billing-worker web-frontend-17 14284"),
    )
    cluster.ask(job, key)
    await cluster.cli(f"locks revoke {key} {job.token()} --reason hung-for-an-hour --yes")
    for command in ("events", "locks history", f"locks history {key}"):
        with contextlib.chdir(cluster._folder):
            shown = await asyncio.to_thread(on_terminal, *command.split(), "--admin-config", "admin.toml")
        text = " ".join(" ".join(shown.lines).split())
        assert max(map(width_of, shown.lines)) <= 80, text
        assert shown.lines[0].endswith(" (UTC)")
        assert (str(job.token()) in text, "hung-for-an-hour" in text) == (True, True), text


@pytest.mark.costly
async def test_refusals_fold_and_do_not_bury_an_election(cluster):
    await cluster.crash(cluster.leader)
    cluster.world.run(10 * SECOND)
    shop = cluster.client("shop")
    cluster.world.run(SECOND)
    shop.session.rights = Rights("shop", max_waiting=1)
    for _ in range(2):
        cluster.ask(shop, "seat", lease=200)
    for _ in range(65):
        cluster.ask(shop, "seat")
        cluster.world.run(800 * MS)
    cluster.world.run(SECOND)
    *_, elected, refused = await story(cluster)
    assert "is the leader now" in elected
    assert re.fullmatch(
        r"65 requests were refused in the past .*: the client token shop reached its quota of waiting requests\.",
        refused,
    )

    async def kinds(options=""):
        lines = (await cluster.cli(f"events --json {options}")).splitlines()
        return [json.loads(line)["kind"] for line in lines if line.startswith("{")]

    assert "leader" in await kinds()
    assert (await kinds()).count("overload") > 60
    assert await kinds("--limit 50") == ["overload"] * 50
    assert set(await kinds("--kind leader")) == {"leader"}


@pytest.mark.costly
async def test_few_expiries_are_listed_and_many_are_counted(cluster):
    job = cluster.client("job")
    for keys in ("ab", "cdefg"):
        for key in keys:
            cluster.ask(job, key, lease=1)
        cluster.world.run(130 * SECOND)
    first, second, rest = await story(cluster)
    assert [first[:22], second[:22]] == ["The lease on a expired", "The lease on b expired"]
    assert rest == "At least 5 leases of job expired: c, d and 3 others."


@pytest.mark.costly
async def test_a_period_is_explained_by_what_came_before_it(cluster):
    frozen = cluster.followers[0]
    frozen.pause()
    cluster.world.run(20 * SECOND)
    middle_ms = now_ms(cluster)
    cluster.world.run(5 * SECOND)
    frozen.resume()
    cluster.world.run(10 * SECOND)
    lost, back = await story(cluster)
    assert await story(cluster, f"--until {middle_ms}") == [lost]
    assert await story(cluster, f"--since {middle_ms}") == [back]
    assert await story(cluster, "--limit 1") == [back]
    assert "no events match" in await cluster.cli("events --kind lock,audit")
    assert "--kind must be one of" in await cluster.cli("events --kind election", 2)
    assert "takes no --until" in await cluster.cli("events --follow --until now", 2)


@pytest.mark.costly
async def test_filters_search_beyond_the_first_page(cluster, monkeypatch):
    monkeypatch.setattr("ticketing.server.history.database.PAGE_MAX", 20)
    for machine in cluster.machines:
        for _ in range(100):
            machine.up.events.add("audit", event="reloaded", facts={})
    await cluster.cli("events")
    for machine in cluster.machines:
        for _ in range(2_048):
            machine.up.events.add("session")
    assert "The cluster started" in await cluster.cli("events --kind leader --limit 1")


def sell(cluster, key):
    shop = cluster.client("shop")
    cluster.ask(shop, key)
    shop.send(frames.encode_release(shop.token(), key.encode()))
    cluster.world.run(2 * SECOND)


async def test_export_succeeds_while_the_others_have_every_row(cluster):
    sell(cluster, "seat")
    await cluster.crash(cluster.followers[0])
    cluster.world.run(5 * SECOND)
    assert "exported 1 row" in await cluster.cli("locks history -o csv")
    sold_ms = now_ms(cluster)
    cluster.world.run(5 * SECOND)
    await cluster.crash(cluster.leader)
    cluster.world.run(5 * SECOND)
    assert "exported 1 row" in await cluster.cli(f"locks history --output jsonl --until {sold_ms}")
    assert "may lack grants" in await cluster.cli("locks history --export jsonl", 7)


@pytest.mark.costly
async def test_export_fails_if_only_a_lost_node_was_there(cluster):
    late, other = cluster.followers
    await cluster.crash(late)
    cluster.world.run(5 * SECOND)
    sell(cluster, "missed")
    await cluster.boot(late)
    cluster.world.run(10 * SECOND)
    back_ms = now_ms(cluster)
    sell(cluster, "seen")
    sold_ms = now_ms(cluster)
    cluster.world.run(2 * SECOND)
    for machine in (cluster.leader, other):
        await cluster.crash(machine)
    text = await cluster.cli(f"locks history --export csv --until {sold_ms}", 7)
    assert ('"seen"' in text, '"missed"' in text, "may lack grants" in text) == (True, False, True)
    assert '"seen"' in await cluster.cli(f"locks history --export csv --since {back_ms} --until {sold_ms}")


async def test_table_includes_the_second_that_it_prints_and_json_ends_exactly(cluster):
    cluster.world.run((1_300 - now_ms(cluster) % 1000) * MS)
    sell(cluster, "hall/1")
    second = utc((await cluster.cli("locks history -o json"))["events"][-1]["time_ms"]).replace(" ", "T")
    assert "granted" in await cluster.cli(f"locks history --until {second}")
    assert (await cluster.cli(f"locks history --until {second} -o json"))["events"] == []


async def test_a_prefix_given_as_the_key_gets_a_hint(cluster):
    sell(cluster, "hall/1")
    for key in ("hall/", "hall/*"):
        assert "ticketing locks history --prefix hall/\n" in await cluster.cli(f"locks history {key}")
    assert "--prefix" not in await cluster.cli("locks history stage")
