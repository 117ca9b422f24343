"""The interactive dashboard against a scripted cluster."""

import pytest
from textual.color import Color
from textual.strip import Strip
from textual.widgets import Input

from tests.tui.fake_cluster import FIRST_TOKEN, FakeCluster, Lock, Waiter, contended
from tests.tui.harness import run_dashboard
from ticketing.common.advice import screen_of
from ticketing.operate.api_client.client import operator
from ticketing.operate.console.text import LEFT_TO_RIGHT_MARK
from ticketing.tui.live.app import TopApp
from ticketing.tui.live.detail_screens import KeyScreen, NodeScreen
from ticketing.tui.live.dialogs import ConfirmScreen, HelpScreen
from ticketing.tui.live.main_screen import MainScreen
from ticketing.tui.live.rows import Rows


def some_locks(cluster: FakeCluster) -> None:
    cluster.hold(contended("seat/A-12", FIRST_TOKEN + 30, 5))
    cluster.hold(*(Lock(f"stock/{n}", FIRST_TOKEN + n, lease_left_ms=30_000 - 100 * n) for n in range(30)))


def cursor_key(app: TopApp) -> str | None:
    row = app.screen.query_one("#locks", Rows).row
    return row.key if row else None


# --- display


async def test_overview_shows_health_nodes_locks_and_events() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            assert top.shows("seat/A-12")
            for text in (
                "leader node-1 term 4",
                "3/3 nodes up  can lose 1",
                "clocks OK",
                "31 held",
                "5 waiting",
            ):
                assert top.shows(text)
            await top.until_shown("node-1 is the leader now.")


async def test_failover_is_logged_and_followed() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            await top.until(lambda: cluster.nodes["node-1"].readers)
            await cluster.kill("node-1")
            await top.until_shown("ELECTING")
            await top.until_shown("node-1 is unreachable")
            assert top.shows("connection refused")
            assert top.shows("seat/A-12"), "the last list stays visible"
            cluster.elect("node-3")
            await top.until_shown("leader node-3 term 5")
            cluster.hold(contended("seat/B-1", FIRST_TOKEN + 99, 9))
            await top.until_shown("seat/B-1")


async def test_replacement_progress_and_new_id_are_shown() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        await cluster.kill("node-2")
        await top.until_shown("node-2 does not answer")
        cluster.changes = [
            {
                "place": "node-2",
                "state": "catching_up",
                "why": "",
                "learner": {"snapshot_percent": 43, "lag": 7},
            }
        ]
        await top.until_shown("the new node-2 is catching up (step 2 of 3), snapshot 43%")
        cluster.admin.requests.clear()
        cluster.restart("node-2", node_id=4)
        cluster.changes = []
        await top.until(
            lambda: any(
                (each.place, each.path) == ("node-2", "/v1/events") for each in cluster.admin.requests
            )
        )
        cluster.nodes["node-1"].events.put_nowait(
            {"kind": "member", "what": "lost", "place": "node-3", "time_ms": 1 << 41}
        )
        await top.until_shown("node-3 stopped answering.")
        await top.until(lambda: not top.shows("catching up"))
        # The dashboard learned the node's new port from the leader.
        assert any(request.place == "node-2" for request in cluster.admin.requests)
        await top.press("tab", "down", "enter")
        assert top.shows("id                 4")


async def test_growing_queue_rises_to_the_top() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            assert cursor_key(top.app) == "seat/A-12"
            assert top.shows("5 waiting for 1 key  next token")
            cluster.hold(contended("stock/7", FIRST_TOKEN + 7, 50))
            await top.until(lambda: cursor_key(top.app) == "stock/7")
            await top.until_shown("55 waiting for 2 keys")


async def test_hanging_node_does_not_block_refreshes() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster, status_wait_s=0.05) as top:
        await top.until(lambda: cluster.nodes["node-3"].readers)
        cluster.nodes["node-3"].responsive.clear()
        await top.until(lambda: cluster.nodes["node-3"].stalled and top.shows("no answer"))
        snapshot = top.app.state.snapshot
        await top.until(lambda: top.app.state.snapshot is not snapshot)
        assert cluster.nodes["node-3"].stalled == 1, "only one request is in flight"
        cluster.nodes["node-3"].responsive.set()
        await top.until_shown("3/3 nodes up")


async def test_streamed_events_are_logged() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        leader = cluster.nodes["node-1"]
        await top.until(lambda: leader.readers == 1, refresh=False)
        leader.events.put_nowait(
            {"kind": "gate", "what": "step", "step_ms": -412, "time_ms": 1_796_051_045_000}
        )
        await top.until(lambda: top.shows("The clock of node-1 jumped 412ms back."), refresh=False)


async def test_streamed_event_triggers_a_refresh() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        leader = cluster.nodes["node-1"]
        await top.until(lambda: leader.readers == 1, refresh=False)
        cluster.elect("node-2")
        leader.events.put_nowait({"kind": "leader", "term": "5", "leader": None})
        await top.until(lambda: top.shows("leader node-2 term 5"), refresh=False)


async def test_wrong_token_is_not_diagnosed_as_an_outage() -> None:
    async with FakeCluster() as cluster:
        cluster.admin.tokens = {"another"}
        async with run_dashboard(cluster) as top:
            assert top.shows("the admin token is missing or wrong")
            assert top.shows("ACCESS DENIED")
            assert not top.shows("ticketing form")


async def test_stale_data_shows_its_age() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        assert top.shows("leader node-1")
        for item in cluster.nodes:
            await cluster.kill(item)
        await top.until_shown("NO RESPONSE")
        seen_ns = top.app.state.leader_seen_ns
        top.app.state.clock_ns = lambda: seen_ns + 200_000_000_000
        top.app._tick()
        await top.until(lambda: top.shows("data 3m20s old"), refresh=False)


# --- untrusted text


ODD_KEYS = {
    "[0]": "[0]",
    "[red]x": "[red]x",
    "[@click=app.quit]x[/]": "[@click=app.quit]x[/]",
    "a[b]c\\": "a[b]c\\\\",
    "좌석/가": "좌석/가",
    "e\u0301": "é (NFD)",
    "\u202ekcolb": "\\u202ekcolb",
    "a\x1b[2Jb": "a\\x1b[2Jb",
    "שלום": "\u200eשלום\u200e",  # noqa: RUF001
}


async def test_untrusted_text_is_shown_literally() -> None:
    async with FakeCluster() as cluster:
        for n, key in enumerate(ODD_KEYS):
            lock = contended(key, FIRST_TOKEN, 20 - n)
            lock.name = lock.waiters[0].name = key
            cluster.hold(lock)
        async with run_dashboard(cluster, admin=True) as top:
            assert top.shows("[0]")
            for shown in ODD_KEYS.values():
                assert top.shows(shown)
            for n, shown in list(enumerate(ODD_KEYS.values()))[-3:]:
                await top.until(lambda item=n: _go_to(top.app, item))
                await top.press("c")
                assert any(shown.strip(LEFT_TO_RIGHT_MARK) in note for note in top.notifications())
                await top.press("X")
                assert top.shows(f"key    {shown}")
                await top.press("escape", "enter")
                assert top.shows(f"queue   {20 - n} waiting")
                assert top.shows(f"key     {shown}")
                await top.press("escape")


def _go_to(app: TopApp, item: int) -> bool:
    rows = app.screen.query_one("#locks", Rows)
    rows._move_to(item)
    return rows.cursor == item


# --- keys


async def test_moved_cursor_follows_its_key() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            await top.press("down", "j", "down")
            chosen = cursor_key(top.app)
            assert chosen == "stock/2"
            cluster.hold(*(contended(f"new/{n}", FIRST_TOKEN + 100 + n, 9) for n in range(60)))
            await top.until_shown("waiting for 61 keys")
            assert cursor_key(top.app) == chosen
            assert top.shows(chosen), "the row stays visible"
            await top.press("home")
            assert cursor_key(top.app) == "new/0"


async def test_cursor_keys() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster, size=(80, 24)) as top:
            assert top.shows("seat/A-12")
            rows = top.app.screen.query_one("#locks", Rows)
            for key, item in (("G", 30), ("up", 29), ("k", 28), ("g", 0), ("end", 30), ("home", 0)):
                await top.press(key)
                assert rows.cursor == item
            await top.press("pagedown")
            first = rows.cursor
            assert 3 < first < 15
            assert top.shows(f"stock/{first - 1}")
            await top.press("pageup")
            assert rows.cursor == 0


@pytest.mark.parametrize(
    ("key", "order", "first", "arrow"),
    [
        ("W", "queue", "seat/A-12", "WAITERS▼"),
        ("A", "age", "stock/0", "HELD▼"),
        ("L", "lease_left", "seat/A-12", "LEFT▲"),
        ("K", "key", "seat/A-12", "KEY▲"),
    ],
)
async def test_sort_keys(key: str, order: str, first: str, arrow: str) -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            await top.press("down", key)
            assert cursor_key(top.app) == first
            assert top.app.state.query.order == order
            assert top.shows(arrow)


async def test_s_cycles_through_the_orders() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        orders = []
        for _ in range(4):
            await top.press("s")
            orders.append(top.app.state.query.order)
        assert orders == ["age", "lease_left", "key", "queue"]


async def test_filter_opens_applies_and_clears() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            assert top.shows("seat/A-12")
            assert top.shows("/ Filter")
            await top.press("slash")
            assert not top.shows("/ Filter"), "a slash is now text"
            await top.write("stock/2")
            assert top.app.screen.query_one(Input).value == "stock/2"
            await top.press("enter")
            assert cursor_key(top.app) == "stock/2"
            assert top.shows("containing stock/2")
            assert not top.shows("seat/A-12")
            await top.press("escape")
            assert top.shows("seat/A-12")
            assert not top.shows("containing")


async def test_fast_typing_after_the_slash_goes_into_the_filter() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            await top.send(*"/stock/2", "enter")
            assert cursor_key(top.app) == "stock/2"


async def test_escape_cancels_filter_input() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        await top.press("slash")
        await top.write("qs?")
        await top.press("escape")
        assert top.app.state.query.contains == ""
        assert isinstance(top.app.focused, Rows)


async def test_key_screen_shows_the_queue_in_order() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            await top.press("enter")
            assert top.shows("queue   5 waiting")
            assert top.on(KeyScreen)
            assert top.shows("10.0.0.7:51544")
            assert [row[0] for row in top.app.screen.query_one("#waiters", Rows).rows] == [
                1,
                2,
                3,
                4,
                5,
            ]
            cluster.locks["seat/A-12"].token += 500
            cluster.locks["seat/A-12"].waiters.pop(0)
            await top.until_shown(f"token {FIRST_TOKEN + 530}")
            await top.press("escape")
            assert top.on(MainScreen)
            assert top.app.state.query.key is None


async def test_key_screen_logs_changes() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            await top.press("enter")
            assert top.shows(f"held by shop/web-1/417, token {FIRST_TOKEN + 30}")
            cluster.locks["seat/A-12"].renewal = 1
            await top.until_shown(f"extended, token {FIRST_TOKEN + 30}")
            del cluster.locks["seat/A-12"]
            await top.until_shown("free")
            assert top.shows("holder  nobody")


async def test_a_queue_shows_its_waiters_notes() -> None:
    async with FakeCluster() as cluster:
        cluster.hold(Lock("k", FIRST_TOKEN, waiters=[Waiter("1", "shop", note="order 17")]))
        async with run_dashboard(cluster) as top:
            await top.press("enter")
            assert any(" shop " in line and " order 17" in line for line in top.lines())


async def test_scrolling_loads_a_thousand_waiters() -> None:
    async with FakeCluster() as cluster:
        cluster.hold(contended("seat/A-12", FIRST_TOKEN, 1_000))
        async with run_dashboard(cluster) as top:
            await top.press("enter")
            assert top.shows("1,000 waiting, the first")
            waiters = top.app.screen.query_one("#waiters", Rows)
            for listed in (200, 400, 800, 1_000):
                await top.press("end")
                await top.until(lambda listed=listed: len(waiters.rows) >= listed)
            assert not top.shows("the first")


async def test_node_screen_opens_and_closes() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        await top.press("tab", "down", "enter")
        assert top.on(NodeScreen)
        await top.until_shown("certificate left   300d")
        assert top.shows("node-2")
        await top.press("escape")
        assert top.on(MainScreen)


async def test_help_lists_the_keys_of_the_current_screen() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster, size=(100, 50)) as top:
            await top.press("question_mark")
            assert top.on(HelpScreen)
            assert top.shows("Find keys, holders, waiters or notes")
            assert top.shows("Switch between")
            assert top.shows("Revoke this lock, to free a stuck key (needs --admin)")
            assert top.shows("Time since the lock was granted")
            assert not top.shows("Focus"), "textual's built-in bindings are hidden"
            await top.press("escape", "enter")
            assert top.on(KeyScreen)
            await top.press("question_mark")
            assert top.shows("Back to the overview")
            assert not top.shows("Focus")
            assert not top.shows("Sort by key")
            await top.press("q")
            assert top.on(KeyScreen), "q closes only the help"


async def test_r_refreshes_while_paused() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        assert top.shows("leader node-1")
        await top.press("p")
        assert top.shows("PAUSED")
        cluster.elect("node-2")
        seen = top.app.state.snapshot
        await top.press("r")
        await top.until(lambda: top.app.state.snapshot is not seen, refresh=False)
        await top.until(lambda: top.shows("leader node-2"), refresh=False)
        assert top.app.state.paused
        await top.press("space")
        assert not top.shows("PAUSED")


async def test_interval_stays_within_its_range() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster, frozen=True) as top:
        assert top.app.state.interval_s == 60
        await top.press("plus")
        assert top.app.state.interval_s == 60
        for _ in range(12):
            await top.press("minus")
        assert top.app.state.interval_s == 0.25
        assert top.shows("refresh 0.25s")
        await top.press("equals_sign")
        assert top.app.state.interval_s == 0.5


async def test_key_and_token_are_copied_unescaped() -> None:
    async with FakeCluster() as cluster:
        cluster.hold(Lock("a\u202eb", FIRST_TOKEN + 1))
        async with run_dashboard(cluster) as top:
            assert top.shows("a\\u202eb")
            await top.press("c")
            assert top.app.clipboard == "a\u202eb"
            await top.press("t")
            assert top.app.clipboard == str(FIRST_TOKEN + 1)


async def test_screenshot_is_saved_or_the_error_is_shown(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        await top.press("S")
        (file,) = tmp_path.iterdir()
        assert file.read_text().startswith("<svg")
        assert str(file) in top.notifications()[-1]
        file.unlink()
        tmp_path.rmdir()
        await top.press("S")
        assert "no such file" in top.notifications()[-1]


async def test_paging_by_key() -> None:
    async with FakeCluster() as cluster:
        cluster.hold_many(300)
        async with run_dashboard(cluster, size=(80, 24)) as top:
            await top.press("right_square_bracket")
            assert any("press K" in note for note in top.notifications())
            await top.press("K")
            assert cursor_key(top.app) == "event/000000"
            await top.until(lambda: top.app.state.snapshot.locks.next)
            await top.press("right_square_bracket")
            await top.until(lambda: (cursor_key(top.app) or "") > "event/000040")
            assert top.shows("after event/0000")
            await top.press("left_square_bracket")
            assert cursor_key(top.app) == "event/000000"


async def test_themes_cycle() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        seen = [top.app.theme]
        for _ in range(7):
            await top.press("m")
            seen.append(top.app.theme)
        assert len(set(seen)) == 7
        assert seen[0] == seen[7]


@pytest.mark.parametrize("key", ["q", "ctrl+c", "ctrl+q"])
async def test_quit_keys(key: str) -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        await top.press(key)
        assert top.app.return_code == 0


async def test_no_worker_is_running_when_the_connections_close(monkeypatch) -> None:
    """A worker that outlived them would fail in aiohttp, or open a connection that nobody closes."""
    running = []
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        close = top.app.reader.aclose

        async def record_and_close():
            running.append([worker.description for worker in top.app.workers if not worker.is_finished])
            await close()

        monkeypatch.setattr(top.app.reader, "aclose", record_and_close)
        assert len(top.app.workers) == 2
        await top.app.on_unmount()
        assert running == [[]]


async def test_ctrl_c_quits_from_the_filter() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster) as top:
        await top.press("slash", "a", "ctrl+c")
        assert top.app.return_code == 0


async def test_click_selects_the_row_under_the_pointer():
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            y = next(y for y, line in enumerate(top.lines()) if "stock/3 " in line)
            await top.click(3, y)
            assert cursor_key(top.app) == "stock/3"


@pytest.mark.parametrize("text", ["seat", "[/]"])
async def test_filter_matches_inside_a_key_and_is_not_markup(text):
    async with FakeCluster() as cluster:
        cluster.hold(Lock("a", FIRST_TOKEN), Lock(f"concert/2026/{text}-0", FIRST_TOKEN + 1))
        async with run_dashboard(cluster) as top:
            await top.press("slash", *text, "enter")
            assert top.shows(f"containing {text}, 1 shown")
            assert cursor_key(top.app) == f"concert/2026/{text}-0"


# --- sizes


@pytest.mark.parametrize("size", [(40, 10), (40, 24), (80, 24), (200, 50)])
async def test_problems_are_never_cut(size):
    async with FakeCluster() as cluster:
        await cluster.kill("node-1")
        await cluster.kill("node-2")
        async with run_dashboard(cluster, size=size) as top:
            health, box = top.app.state.snapshot.cluster.health, top.app.screen.query_one("#problems")
            assert health.diagnosis.state == "majority_unreachable"
            assert box.can_focus == (box.max_scroll_y > 0)
            seen = {}
            for offset in range(box.max_scroll_y + 1):
                box.scroll_to(y=offset, animate=False, immediate=True)
                await top.drawn()
                seen |= enumerate(top.lines()[box.region.y : box.region.bottom], offset)
            text = " ".join(line[2 : size[0] - 1].strip() for line in seen.values())
            words, command = screen_of(health.diagnosis.prose)
            assert all(problem in text for problem in (str(words), command.line(), *health.faults))


async def test_a_notice_is_shown_until_its_cause_ends():
    async with FakeCluster() as cluster:
        stuck = {"key": "stock/42", "held_ms": 30_000, "timeouts": 100}
        cluster.overrides = {"locks": {"held": 1, "stuck": stuck}}
        async with run_dashboard(cluster) as top:
            assert top.shows("- 100 calls timed out in the last minute on the key stock/42")
            cluster.overrides = {}
            await top.until(lambda: not top.app.screen.query_one("#problems").display)


async def test_resizing_to_any_size_and_back() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster, size=(80, 24)) as top:
            assert top.shows("seat/A-12")
            for size in ((1, 1), (5, 2), (20, 5), (40, 10), (39, 30), (200, 9), (400, 100), (1, 50)):
                await top.resize(*size)
                fits = size[0] >= 40 and size[1] >= 10
                assert top.shows("seat/A-12") is fits
            await top.resize(39, 30)
            assert top.shows("terminal too small (need 40x10)")
            await top.resize(80, 24)
            assert top.shows("seat/A-12")
            assert top.shows("node-3")


def filtered(app: TopApp, strip: Strip) -> Strip:
    for colors in app.get_line_filters():
        if colors.enabled:
            strip = strip.apply_filter(colors, Color(0, 0, 0))
    return strip


async def test_no_color_uses_only_default_colors(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NO_COLOR", "1")
    async with FakeCluster() as cluster:
        some_locks(cluster)
        await cluster.kill("node-3")
        async with run_dashboard(cluster) as top:
            assert top.shows("connection refused")
            colors = {
                (segment.style.color, segment.style.bgcolor)
                for strip in top.strips()
                for segment in filtered(top.app, strip)
                if segment.style is not None
            }
            names = {color.name for pair in colors for color in pair if color is not None}
            assert names == {"default"}


# --- commands


async def test_admin_keys_need_the_admin_flag() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster) as top:
            assert top.shows("seat/A-12")
            assert not top.shows("Revoke")
            await top.press("X", "T", "tab", "R", "y")
            assert [text.splitlines()[-1] for text in top.notifications()] == ["ticketing top --admin"] * 3
            assert top.on(MainScreen)
            assert cluster.admin.commands() == []


async def test_revoke_sends_token_reason_and_operator() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster, admin=True) as top:
            await top.press("X")
            assert top.on(ConfirmScreen)
            assert top.shows("The holder is not notified")
            await top.press("enter")
            assert top.on(ConfirmScreen), "a reason is required"
            await top.write("stuck job")
            await top.press("enter")
            await top.until(cluster.admin.commands)
            (revoke,) = cluster.admin.commands()
            assert revoke.path == "/v1/locks/seat%2FA-12/revoke"
            assert revoke.body["token"] == str(FIRST_TOKEN + 30)
            assert revoke.body["reason"] == "stuck job"
            assert revoke.body["id"]
            assert revoke.headers["ticketing-operator"] == operator()
            await top.until(lambda: "revoked" in top.notifications())
            await top.until(lambda: not top.shows("seat/A-12"))


async def test_revoke_does_not_affect_a_later_holder() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster, admin=True) as top:
            await top.press("enter")
            assert top.shows("queue   5 waiting")
            await top.press("X")
            cluster.locks["seat/A-12"].token += 1
            await top.write("late")
            await top.press("enter")
            await top.until(lambda: any("nothing changed" in note for note in top.notifications()))


async def test_escape_cancels_a_command() -> None:
    async with FakeCluster() as cluster:
        some_locks(cluster)
        async with run_dashboard(cluster, admin=True) as top:
            assert top.shows("seat/A-12")
            for key in ("X", "T"):
                await top.press(key)
                assert top.on(ConfirmScreen)
                await top.press("escape")
            assert cluster.admin.commands() == []


async def test_transfer_goes_to_the_selected_node() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster, admin=True) as top:
        await top.press("tab", "down", "T")
        assert top.shows("Transfer leadership to node-2?")
        await top.press("enter")
        assert cluster.admin.commands() == [], "enter must not confirm"
        await top.press("y")
        await top.until(cluster.admin.commands)
        assert cluster.admin.commands()[0].body["to"] == "node-2"


async def test_rejected_command_shows_the_reason() -> None:
    async with FakeCluster() as cluster:
        cluster.transfer_error = "node-2 is behind"
        async with run_dashboard(cluster, admin=True) as top:
            await top.press("T", "y")
            await top.until(lambda: any("node-2 is behind" in note for note in top.notifications()))


async def test_replace_applies_to_the_selected_node() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster, admin=True) as top:
        await top.press("R")
        assert any("select a node first" in note for note in top.notifications())
        await top.press("tab", "down", "down", "R", "y")
        await top.until(cluster.admin.commands)
        assert cluster.admin.commands()[0].path == "/v1/members/node-3/replace"


async def test_no_command_is_sent_without_a_leader() -> None:
    async with FakeCluster() as cluster, run_dashboard(cluster, admin=True) as top:
        cluster.leader = None
        await top.until_shown("ELECTING")
        await top.press("T", "y")
        await top.until(lambda: any("no leader" in note for note in top.notifications()))
