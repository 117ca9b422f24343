"""Key sets and semaphores in `locks` and in the dashboard, against a real node."""

import asyncio
import json

import pytest

from tests.tui.harness import run_dashboard
from ticketing import TicketBroker
from ticketing.cli.local.cluster import DevCluster
from ticketing.cli.main import main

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
def locks(cluster, capfd):
    """Run `ticketing locks ...` and return its output."""

    def run(command, code=0):
        assert main(["locks", *command.split(), "--config", str(cluster.config)]) == code
        out = capfd.readouterr().out
        return json.loads(out) if "--json" in command else out

    return run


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
        await top.until(lambda: top.shows(str(successor.token)) and not top.shows("seat/a"))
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
    monkeypatch.setattr("ticketing.cli.commands.locks.PAGE_MAX", 2)
    async with run_dashboard(cluster, admin=True) as top:
        await top.until_shown("1 waiting")
        await top.until(lambda: sum("3/3 used" in line for line in top.lines()) == 3)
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
