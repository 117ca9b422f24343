"""Key sets, semaphores and readers in `locks` and in the dashboard, against a real node."""

import asyncio
import io
import json
import re
import shutil
from contextlib import aclosing, redirect_stdout

import pytest

from tests.tui.harness import run_dashboard
from ticketing import TicketBroker, TicketError
from ticketing.cli.main import main
from ticketing.common.advice import Selection
from ticketing.operate.local.cluster import DevCluster
from ticketing.tui.query import Query
from ticketing.tui.reader import Reader

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def cluster():
    with DevCluster(1) as running:
        running.wait_for(running.view, "the node to serve", within_s=30)
        yield running


@pytest.fixture
async def broker(cluster):
    async with TicketBroker.from_config(cluster.config) as opened:
        yield opened


@pytest.fixture
def locks(cluster):
    """Run `ticketing locks ...` and return its piped output."""

    def run(command, code=0):
        with redirect_stdout(io.StringIO()) as pipe:  # A running dashboard's stdout claims to be a terminal.
            assert main(["locks", *command.split(), "--config", str(cluster.config)]) == code
        out = pipe.getvalue()
        return json.loads(out) if "--json" in command else out

    return run


async def test_the_filter_finds_a_holders_note_in_any_case(cluster, broker):
    async with (
        broker.lock("noted", note="Order 17"),
        broker.lock("plain"),
        aclosing(Reader(cluster.access())) as reader,
    ):
        listed = (await reader.read(Query(order="key", contains="ORDER*7"))).locks
    assert [lock.key for lock in listed.locks] == ["noted"]


async def test_a_key_set_is_found_and_revoked_by_any_of_its_keys(cluster, broker, locks):
    held = await broker.lock_all(["seat/a", "seat/b"]).acquire()
    waiting = asyncio.create_task(broker.lock_all(["seat/b", "seat/c"]).acquire())
    async with run_dashboard(cluster, admin=True) as top:
        await top.until_shown("1 waiting")
        for order in ("key", "age", "lease", "queue"):
            (row,) = locks(f"list seat/b --sort {order} --json")["locks"]
            assert (row["keys"], row["token"]) == (["seat/a", "seat/b"], str(held.token)), order
        assert "set of 2" in locks("list")
        assert "seat/a, seat/b" in locks("show seat/b")
        assert "seat/b, seat/c" in locks("show seat/c")

        locks(f"revoke seat/b {held.token} --reason test --yes")
        successor = await waiting
        locks("show seat/a", code=10)
        await top.until(lambda: top.shows(str(successor.token)) and not top.shows("│seat/a"))
        await top.press("enter")
        await top.until_shown("key set seat/b, seat/c")
        await top.press("X", "r", "enter")
        await top.until(lambda: "revoked" in top.notifications())
    assert locks("list seat --json")["locks"] == []
    assert [await held.release(), await successor.release()] == [False, False]


async def test_revoking_one_permit_leaves_the_others(cluster, broker, locks, monkeypatch):
    permits = [await broker.semaphore("pool", 3).acquire() for _ in range(3)]
    waiting = asyncio.create_task(broker.semaphore("pool", 3).acquire())
    expected = sorted((permit.slot, str(permit.token)) for permit in permits)
    monkeypatch.setattr("ticketing.cli.commands.locks.revoke.PAGE_MAX", 2)
    async with run_dashboard(cluster, admin=True) as top:
        await top.until_shown("1 waiting")
        await top.until_shown("3 of 3 permits")
        assert sum(line.startswith("│pool") for line in top.lines()) == 1
        await top.press("X")
        assert "press enter" in top.notifications()[0]
        rows = locks("list pool --json")["locks"]
        assert sorted((row["slot"], row["token"]) for row in rows) == expected
        assert "3 of 3" in locks("show pool")

        await top.press("enter")
        await top.until_shown("3 of 3 in use")
        await top.press("down", "X")
        assert top.shows(f"token  {permits[1].token}")
        await top.press("r", "enter")
        successor = await waiting
        await top.until_shown(f"token {successor.token}")
    locks(f"revoke pool {permits[1].token} --reason test --yes", code=10)
    locks(f"revoke pool {successor.token} --reason test --yes")
    assert [await permit.release() for permit in (*permits, successor)] == [True, False, True, False]


async def test_beside_a_weight_every_waiter_shows_its_weight_and_none_its_limit(cluster, broker):
    held = await broker.semaphore("cores", 8, weight=8).acquire()
    waiting = [
        asyncio.create_task(broker.semaphore("cores", 8, weight=weight).acquire()) for weight in (6, 1)
    ]
    async with run_dashboard(cluster, size=(80, 24)) as top:
        await top.until_shown("2 waiting")
        await top.until_shown("8 of 8 permits")
        await top.press("enter")
        await top.until_shown("(weight 6)")
        assert top.shows("(weight 1)")
        assert not top.shows("(limit 8)")
    await held.release()
    for ticket in await asyncio.gather(*waiting):
        await ticket.release()


async def test_a_weight_shows_with_its_slots_and_explains_a_wait(cluster, broker, locks, tmp_path, capfd):
    held = [await broker.semaphore("gpu", 8, weight=weight).acquire() for weight in (3, 1)]
    waiting = asyncio.create_task(broker.semaphore("gpu", 8, weight=6, note="training").acquire())
    async with run_dashboard(cluster, admin=True, size=(80, 24)) as top:
        await top.until_shown("1 waiting")
        await top.until_shown("4 of 8 permits")
        assert "slots 0-2, 4/8 used" in locks("list gpu")
        summary, header, first, second, _, _, queued = locks("show gpu").splitlines()
        assert "4 of 8 permits in use" in summary
        assert [row.split()[:2] for row in (header, first, second)] == [
            ["SLOT", "WEIGHT"],
            ["0-2", "3"],
            ["3", "1"],
        ]
        assert "weight 6" in queued

        await top.press("enter")
        await top.until(
            lambda: top.shows("4 of 8 in use") and top.shows("(weight 3)") and top.shows("(weight 6)")
        )
        await top.press("X")
        assert top.shows("Revoke slots 0-2 of this semaphore?")
        await top.press("r", "enter")
        large = await waiting
    assert large.slots == (0, 1, 2, 4, 5, 6)
    capfd.readouterr()
    await asyncio.to_thread(main, ["locks", "show", "gpu", "--config", shutil.copy(cluster.config, tmp_path)])
    summary, _, *rows, _ = capfd.readouterr().out.splitlines()
    assert "7 of 8 permits in use" in summary
    assert [row.split()[:2] for row in rows] == [["3", "1"], ["0", "6"]]
    assert [await ticket.release() for ticket in (*held, large)] == [False, True, True]


async def test_readers_are_listed_and_revoked_one_by_one(cluster, broker, locks):
    async def read():
        return await broker.lock("report", shared=True).acquire()

    readers = await asyncio.gather(read(), read())
    writer = asyncio.create_task(broker.lock("report").acquire())
    async with run_dashboard(cluster, admin=True) as top:
        await top.until_shown("1 waiting")
        late = asyncio.create_task(read())
        await top.until_shown("2 waiting")
        await top.until_shown("2 readers")
        rows = locks("list report --json")["locks"]
        assert [(row["shared"], row.get("limit")) for row in rows] == [(True, None)] * 2
        shown = locks("show report")
        assert "report is shared by 2 readers" in shown
        assert shown.splitlines()[-1].endswith("reader")

        await top.press("enter")
        await top.until(lambda: top.shows("readers 2") and top.shows("(reader)"))
        await top.press("X")
        assert top.shows("this reader's lock")
        await top.press("r", "enter")
        await top.until_shown("readers 1")
    assert [await reader.release() for reader in readers] == [False, True]
    assert await (await writer).release()
    assert await (await late).release()


async def test_semaphore_shows_the_smallest_limit_and_each_larger_one(cluster, broker, tmp_path, capfd):
    permits = [
        await broker.semaphore("exports", limit, allow_other_limits=True).acquire() for limit in (5, 3)
    ]
    for config in (str(cluster.config), shutil.copy(cluster.config, tmp_path)):
        await asyncio.to_thread(main, ["locks", "show", "exports", "--config", config])
        summary, header, *rows, _ = capfd.readouterr().out.splitlines()
        assert "2 of 3 permits" in summary
        assert [row[header.index("OWN LIMIT") :] for row in rows] == ["5", ""]
    for permit in permits:
        await permit.release()


async def test_a_reserved_key_names_the_key_that_blocks_it(cluster, broker, locks):
    held = await broker.lock("row/1").acquire()
    waiting = asyncio.create_task(broker.lock_all(["row/1", "row/2"], wait=None).acquire())
    async with broker.lock("unwanted"), run_dashboard(cluster, size=(80, 24)) as top:
        await top.until(lambda: top.shows("blocked by row/1") and top.shows("│unwanted"))
    assert "blocked by row/1" in locks("list row/2 --sort queue")
    shown = locks("show row/2")
    assert "row/2 is free, but reserved for a request that is blocked by row/1" in shown
    assert " unknown " in shown
    assert "AGE" in locks("list --sort age").splitlines()[0]
    await held.release()
    await (await waiting).release()


async def test_past_grants_show_in_the_history_and_the_hottest_keys(cluster, broker, locks):
    for _ in range(30):
        async with broker.lock("brief"):
            pass
    held = await broker.lock("stuck").acquire()
    locks(f"revoke stuck {held.token} --reason hung --yes")
    events = [line.split()[2] for line in locks("history stuck").splitlines()[1:]]
    assert events == ["granted", "revoked"]
    assert "reason: hung" in locks("history --kind expired,revoked")
    assert len(locks("history --prefix bri --limit 5 --json")["events"]) == 5
    assert locks("list --sort hot").splitlines()[1].split()[:2] == ["brief", "30"]
    for wrong in ("history --kind lost", "history a --prefix b", "list --by wait", "list --sort hot --by x"):
        locks(wrong, code=2)

    async with run_dashboard(cluster) as top:
        await top.until(lambda: any(re.search("lock stuck of .* was revoked", line) for line in top.lines()))
        abandoned = await broker.acquire("forgotten", 0, 1, 0)
        await top.until(lambda: any("forgotten" in line and "expired" in line for line in top.lines()))
        await top.press("h")
        await top.until_shown("Hottest keys of the last")
        await top.press("enter")
        await top.until(lambda: top.shows("key     brief") and top.shows("Last hour: 30 grants"))
        assert sum("released: " in line for line in top.lines()) > 4
        await top.press("escape", "s")
        await top.until_shown("WAITED▼")
        await top.press("escape")
        await top.until_shown("Locks by waiters")
        await top.press("slash", *"stuck", "enter")
        await top.until_shown("enter opens this key")
        await top.press("enter")
        await top.until(lambda: top.shows("key     stuck") and top.shows("reason: hung"))
    assert [await held.release(), await abandoned.release()] == [False, False]


async def test_key_page_draws_the_last_hour_and_lists_who_gave_up_on_request(cluster, broker):
    async with broker.semaphore("envs", 1), TicketBroker.from_config(cluster.config) as other:
        with pytest.raises(TicketError):
            await other.semaphore("envs", 1, wait=1, note="pipeline 7").acquire()
    async with run_dashboard(cluster) as top:
        await top.resize(80, 24)
        await top.press("slash", *"envs", "enter")
        await top.until_shown("enter opens this key")
        await top.press("enter")
        await top.until_shown("Last hour: 1 grant, 1 gave up")
        assert top.shows("granted after ")
        assert top.shows("│in use  ")
        assert not top.shows("pipeline 7")
        await top.press("u")
        await top.until_shown("timed_out after ")


async def test_key_page_of_a_busy_key_names_the_command_for_the_selected_cluster(
    cluster, broker, monkeypatch
):
    monkeypatch.setattr("ticketing.tui.usage.GRANTS_MAX", 0)
    async with broker.lock("busy"), run_dashboard(cluster, selection=Selection("prod")) as top:
        await top.press("slash", *"busy", "enter")
        await top.until_shown("containing busy, 1 shown")
        await top.press("enter")
        await top.until_shown("This key is too busy to draw here.")
        assert top.shows("ticketing --context prod locks stats busy --since 1h")


async def test_large_groups_do_not_push_other_keys_off_the_page(cluster, broker):
    async def rows(query):
        listed = (await reader.read(query)).locks
        assert not listed.error
        return [lock.key for lock in listed.rows()], listed

    groups = [*(broker.semaphore("a", 9) for _ in range(9)), broker.lock_all([f"b{n}" for n in range(9)])]
    groups += [broker.lock("c", shared=True) for _ in range(9)]
    tickets = [await lock.acquire() for lock in (*groups, broker.lock("d"))]
    async with aclosing(Reader(cluster.access(), status_wait_s=60)) as reader:
        for order in ("queue", "age", "lease_left", "key"):
            keys, listed = await rows(Query(order, limit=4))
            assert (sorted(keys), listed.grants) == (["a", "b0", "c", "d"], len(tickets)), order
        paged, after = [], ""
        while after is not None:
            keys, listed = await rows(Query("key", limit=1, after=after))
            paged, after = paged + keys, listed.next
        assert paged == ["a", "b0", "c", "d"]
        assert len((await rows(Query("age", grouped=False)))[1].locks) == 28
    for ticket in tickets:
        await ticket.release()


async def test_the_filter_matches_holders(cluster, broker):
    async with (
        TicketBroker.from_config(cluster.config, name="billing") as billing,
        billing.lock("invoice"),
        broker.lock("other"),
        run_dashboard(cluster) as top,
    ):
        await top.until_shown("│other")
        await top.press("slash", *"billing", "enter")
        await top.until(lambda: top.shows("│invoice") and not top.shows("│other"))


async def test_show_needs_only_a_client_file(cluster, broker, tmp_path, capfd):
    config = shutil.copy(cluster.config, tmp_path)

    async def show(key, code=0):
        assert await asyncio.to_thread(main, ["locks", "show", key, "--config", config]) == code
        return "".join(capfd.readouterr())

    async with broker.lock("leader", note="10.0.3.7:8080") as ticket, broker.semaphore("slots", 2):
        shown = await show("leader")
        assert f"(token {ticket.token})" in shown
        assert "note: 10.0.3.7:8080" in shown
        assert "1 of 2 permits in use" in await show("slots")
    assert "leader is free" in await show("leader", 10)
    (tmp_path / "admin.toml").write_text("nodes = 5")
    assert "admin.toml" in await show("leader", 2)


async def test_clients_view_leads_to_a_clients_locks(cluster, broker):
    async with broker.lock("mine"), run_dashboard(cluster) as top:
        await top.press("C")
        await top.until(lambda: top.shows("TOKEN NAME") and top.shows("127.0.0.1:"))
        await top.press("enter")
        await top.until(lambda: top.shows("held by") and top.shows("mine") and top.shows("1 shown"))
        await top.press("escape")
        assert not top.shows("held by")
