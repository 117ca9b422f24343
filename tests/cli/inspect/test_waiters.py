"""The commands and the dashboard find a waiter without its key, against real node logic."""

import asyncio
from types import SimpleNamespace

import pytest

from tests.cli.inspect.jobs import job
from tests.cli.inspect.virtual_admin import VirtualAdmin
from tests.server.node.management.scans import finish
from tests.support.terminal import on_terminal
from tests.tui.harness import run_dashboard
from ticketing.common.units import SECOND
from ticketing.protocol.rights import Rights
from ticketing.server.node.management import waiter_search
from ticketing.server.node.management.waiter_search import WaiterSelection


@pytest.fixture
async def cluster(isolated, tmp_path):
    async with VirtualAdmin(tmp_path) as cluster:
        for number, team in enumerate(("billing", "billing", "search")):
            job(cluster, team, number, b"staging", limit=3)
        job(cluster, "billing", 3, b"staging", limit=3, waited_s=600)
        job(cluster, "search", 4, b"staging", limit=3, waited_s=290)
        job(cluster, "billing", 5, b"deploy/production")
        job(cluster, "search", 6, b"deploy/production")
        yield cluster


async def page(tmp_path, *words):
    shown = await asyncio.to_thread(on_terminal, *words, "--admin-config", str(tmp_path / "admin.toml"))
    assert max(map(len, shown.lines)) <= 80
    return [" ".join(line.split()) for line in shown.lines]


async def test_holder_finds_waiters_by_name_token_name_or_note(cluster):
    for options, queued, held in [
        ("--holder runner-4", [("staging", 2)], 0),
        ("--holder 48214", [("staging", 2)], 0),
        ("--holder search", [("staging", 2), ("deploy/production", 1)], 1),
        ("--holder search deploy/", [("deploy/production", 1)], 0),
        ("--holder deploy.sh", [("staging", 1), ("staging", 2), ("deploy/production", 1)], 4),
        ("--holder 4821", [], 0),
        ("--holder runner-5", [], 1),
        ("--holder 48215", [], 1),
    ]:
        found = await cluster.cli(f"locks list {options} -o json")
        assert [(one["lock"]["key"], one["position"]) for one in found["queued"]] == queued, options
        assert (len(found["locks"]), found["more_queued"]) == (held, False), options
    first = await cluster.cli("locks list --holder deploy.sh --limit 1 -o json")
    assert ([one["waiter"]["waited_ms"] // 1000 for one in first["queued"]], first["more_queued"]) == (
        [600],
        True,
    )
    assert "queued" not in await cluster.cli("locks list -o json")


async def test_pages_show_the_position_the_whole_wait_and_the_note(cluster, tmp_path):
    found = await page(tmp_path, "locks", "list", "--holder", "48214")
    assert found[0] == "1 call waiting"
    assert found[3].startswith("staging 2 of 2 4m50s 3 of 3 permits ")
    assert "48215" in " ".join(await page(tmp_path, "locks", "list"))
    shown = await page(tmp_path, "locks", "show", "staging")
    assert shown[1] == "By token name billing 2, search 1"
    assert all(text in " ".join(shown) for text in ("4m50s unknown", "48212", "48214"))


async def test_a_pipe_gets_waiters_as_notes(cluster):
    printed = await cluster.cli("locks list --holder 48216")
    assert "for deploy/production, at position 1 of 1; held by: [billing] deploy.sh runner-5 7 (" in printed
    assert "KEY" not in printed


async def test_a_search_goes_on_while_the_queues_change(cluster, monkeypatch):
    monkeypatch.setattr(waiter_search, "SLICE", 2)
    leaving = job(cluster, "search", 7, b"deploy/production")
    job(cluster, "search", 8, b"deploy/production", b"db")
    scan = cluster.leader.up.reports.waiters(WaiterSelection(holder="search"), 10)
    next(scan)
    leaving.session.rights = Rights()  # The node knows the session under these.
    leaving.close()
    cluster.world.run(SECOND)
    found = [(one["waiter"]["note"][-1], one["lock"]["key"]) for one in finish(scan)["entries"]]
    assert found == [("4", "staging"), ("6", "deploy/production"), ("8", "db"), ("8", "deploy/production")]


def dashboard(cluster):
    return run_dashboard(SimpleNamespace(access=lambda: cluster.access), size=(80, 24), admin=True)


def row(top, *texts):
    return any(all(text in line for text in texts) for line in top.lines())


async def test_the_dashboards_filter_finds_a_waiter_and_opens_its_key(cluster):
    async with dashboard(cluster) as top:
        await top.send("slash", *"48214", "enter")
        assert row(top, "staging", "2 of 2", "4m50s", "pipeline 48214"), top.lines()
        await top.press("X")
        assert not top.shows("Revoke slot"), "a waiter's row selects no grant"
        await top.press("enter")
        assert row(top, "3 of 3 in use: billing 2, search 1"), top.lines()
        assert row(top, "4m50s", "unknown", "pipeline 48214"), top.lines()
        await top.press("escape", "escape")
        assert not top.shows("Matching waiters")
        await top.press("enter")
        assert top.shows("3 of 3 in use"), "the focus has returned to the locks"


async def test_a_clients_page_shows_its_waiters(cluster):
    async with dashboard(cluster) as top:
        await top.press("C", "end", "enter")
        assert row(top, "1 of 1", "pipeline 48216"), top.lines()


async def test_the_overview_and_the_revoke_dialog_show_the_note(cluster):
    async with dashboard(cluster) as top:
        assert row(top, "deploy/production", "48215"), top.lines()
        await top.press("down", "X")
        assert top.shows("note   gitlab api pipeline 48215"), top.lines()
