"""The dashboard shows pools and pauses, and changes them only after a confirmation."""

from pathlib import Path

import pytest

from tests.support.golden import assert_golden
from tests.tui.fake_cluster import FIRST_TOKEN, FakeCluster, contended
from tests.tui.harness import run_dashboard
from ticketing.operate.console.text import ASCII
from ticketing.tui.json_output import to_json
from ticketing.tui.live.dialogs import ConfirmScreen, LimitScreen
from ticketing.tui.live.main_screen import MainScreen
from ticketing.tui.render.frame import frame

LONG = "[bold]좌석[/]/" + "abcdefghij" * 10
NASTY = "[link=x]y[/] \x1b[2J " + "very long reason " * 12 + "end"
TO_PAUSES, TO_POOLS = ("tab", "tab"), ("shift+tab",)


@pytest.fixture
async def cluster():
    async with FakeCluster() as fake:
        since = {"who": "ops@bastion at 10.0.0.9", "since_ms": fake.wall_ms - 600_000}
        fake.pauses = [
            since
            | {
                "key": "deploy/",
                "prefix": True,
                "reason": "incident 4711",
                "until_ms": fake.wall_ms + 7_200_000,
            },
            since | {"key": LONG, "reason": NASTY},
        ]
        broken = [since | {"slot": slot, "reason": "fan broken"} for slot in (3, 4)]
        fake.pools = [
            {"name": "gpu", "limit": 8, "in_use": 5, "waiting": 2, "disabled": broken},
            {"name": LONG, "limit": 10_000, "disabled": [since | {"slot": 9_999, "reason": NASTY}]},
        ]
        fake.hold(contended("stock/1", FIRST_TOKEN, 3), contended("deploy/prod", FIRST_TOKEN + 1, 2))
        fake.locks["deploy/prod"].paused = True
        fake.overrides = {"wall_ms": fake.wall_ms}
        yield fake


def sent(cluster):
    return [
        {name: value for name, value in each.body.items() if name != "id"}
        for each in cluster.admin.commands()
    ]


@pytest.mark.parametrize(("name", "keys"), [("controls", ()), ("paused-pool", (*TO_POOLS, "down", "enter"))])
async def test_screen(cluster, name, keys):
    async with run_dashboard(cluster, size=(80, 24), frozen=True, admin=True) as top:
        await top.press(*keys)
        assert_golden(Path(__file__).with_name("golden") / f"{name}.txt", top.lines())


async def test_the_pipe_and_the_json_have_the_controls(cluster):
    async with run_dashboard(cluster, glyphs=ASCII) as top:
        state = top.app.state
        text, found = "\n".join(frame(state, state.snapshot, 120)), to_json(state, state.snapshot)
    assert text.isascii()
    assert "\x1b" not in text
    assert all(words in text for words in ("2 pauses", "incident 4711", "3-4: fan broken"))
    assert [pool["name"] for pool in found["controls"]["pools"]] == ["gpu", LONG]


async def test_a_cluster_without_controls_is_not_asked_for_them(cluster):
    cluster.pools = cluster.pauses = []
    async with run_dashboard(cluster) as top:
        assert not top.shows("POOL")
    assert "/v1/controls" not in {each.path for each in cluster.admin.requests}


async def test_the_controls_stay_in_sight_without_a_leader(cluster):
    async with run_dashboard(cluster) as top:
        cluster.leader = None
        await top.until_shown("2 pauses, no leader")
        assert top.shows("incident 4711")


async def test_the_filter_finds_pools_and_a_paused_prefix_selects_its_locks(cluster):
    async with run_dashboard(cluster) as top:
        await top.press("slash", *"[B*HIJ", "enter")
        assert (top.shows("1 pool"), top.shows("fan broken")) == (True, False)
        await top.press("escape", *TO_PAUSES, "enter")
        assert (top.shows("deploy/prod paused"), top.shows("stock/1")) == (True, False)


async def test_the_holder_of_a_paused_key_is_not_marked_as_stuck(cluster):
    for lock in cluster.locks.values():
        lock.held_ms = 90_000
    async with run_dashboard(cluster) as top:
        assert top.app.state.snapshot.stuck == {str(FIRST_TOKEN)}


async def test_a_pause_needs_a_reason_that_fits(cluster):
    async with run_dashboard(cluster, admin=True) as top:
        await top.press("P", "enter")
        await top.send(*"가" * 86, "enter")
        assert (top.on(ConfirmScreen), sent(cluster)) == (True, [])
        await top.press("escape", "P", *"why", "enter")
        await top.until(lambda: "paused stock/1" in top.notifications())
    assert sent(cluster) == [{"action": "pause", "key": "stock/1", "reason": "why"}]


async def test_a_second_pause_does_not_replace_the_first(cluster):
    async with run_dashboard(cluster, admin=True) as top:
        await top.press(*TO_PAUSES, "P", "down", "P")
        assert top.on(MainScreen)
        assert top.notifications() == ["this is already paused: press U to resume it"] * 2


@pytest.mark.parametrize("keys", [TO_PAUSES, ("down",), ("down", "enter")])
async def test_resuming_a_key_below_a_paused_prefix_asks_about_the_prefix(cluster, keys):
    async with run_dashboard(cluster, admin=True) as top:
        await top.press(*keys, "U", "enter")
        assert (top.shows("Resume all keys with this prefix?"), sent(cluster)) == (True, [])
        await top.press("y")
        await top.until(lambda: "resumed deploy/" in top.notifications())
    assert sent(cluster) == [{"action": "resume", "key": "deploy/", "prefix": True, "reason": ""}]


async def test_a_resume_says_that_a_wider_pause_remains(cluster):
    cluster.changed = {"changed": True, "pauses": [{"key": "de", "prefix": True}]}
    async with run_dashboard(cluster, admin=True) as top:
        await top.press(*TO_PAUSES, "U", "y")
        await top.until(lambda: "deploy/ is still paused, because the prefix de is" in top.notifications())


async def test_a_new_limit_is_checked_and_confirmed(cluster):
    cluster.changed = {"changed": True, "low_callers": [{"name": "train.py", "limit": 8}]}
    async with run_dashboard(cluster, admin=True) as top:
        await top.press("N")
        assert top.notifications()[0].startswith("Select a pool first.")
        await top.press(*TO_POOLS, "N", "enter", *"x10001", "enter")
        assert top.on(LimitScreen)
        await top.press("escape", "N", *"12", "enter", "enter")
        assert (top.shows("from 8 to 12?"), sent(cluster)) == (True, [])
        await top.press("y")
        await top.until(lambda: "limit 12, but train.py states the limit 8" in top.notifications()[-1])
    assert sent(cluster) == [{"action": "set", "key": "gpu", "limit": 12, "reason": ""}]


@pytest.mark.parametrize(
    ("admin", "words"), [(False, "dashboard is read-only"), (True, "token is read-only")]
)
async def test_nothing_is_offered_without_the_right_to_change(cluster, admin, words):
    cluster.overrides |= {"process": {"read_only_caller": admin}}
    async with run_dashboard(cluster, admin=admin) as top:
        await top.press(*TO_POOLS, "P", "U", "N")
        assert [words in each for each in top.notifications()] == [True] * 3
        assert (top.on(MainScreen), top.shows("U resumes"), top.shows("P Pause")) == (True, False, False)
