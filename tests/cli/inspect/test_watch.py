"""`--watch` and `--interval`."""

import json
from unittest.mock import Mock

import pytest

from tests.support.terminal import Shown, on_terminal, terminal
from ticketing.cli.arguments import Invocation
from ticketing.cli.context import Context
from ticketing.cli.watch import interval, repeat
from ticketing.operate.api_client.errors import AdminError
from ticketing.operate.console.errors import CommandFailed, ExitCode
from ticketing.operate.console.result import Result, warning


@pytest.mark.parametrize(
    ("outage", "refusal"),
    [
        (AdminError("no_leader", "electing"), AdminError("unauthorized", "wrong token")),
        (CommandFailed("electing", ExitCode.UNREACHABLE), CommandFailed("wrong token", ExitCode.REFUSED)),
    ],
    ids=["admin port", "client port"],
)
def test_watch_prints_json_lines_through_an_outage_and_stops_on_a_permanent_error(capsys, outage, refusal):
    fetch = Mock(side_effect=[Result({"n": 1}, "1"), outage, outage, Result({"n": 2}, "2"), refusal])
    with pytest.raises(type(refusal), match="wrong token"):
        repeat(Context(Invocation.split([]), "json"), fetch, 0)
    out, err = capsys.readouterr()
    assert [set(json.loads(line)) for line in out.splitlines()] == [{"time_ms", "n"}] * 2
    assert err == "error: electing\n"


def watch_once():
    fetch = Mock(side_effect=[Result({}, "text"), KeyboardInterrupt])
    with pytest.raises(KeyboardInterrupt):
        repeat(Context(Invocation.split([]), "text"), fetch, 0)


def last_screen(shown):
    return Shown(shown.raw.rpartition("\x1b[2J")[2]).lines


@pytest.mark.parametrize(
    ("background", "no_color", "cleared"), [(False, "", True), (False, "1", False), (True, "", False)]
)
def test_a_terminal_is_cleared_in_the_foreground_even_if_it_is_shared(background, no_color, cleared):
    with terminal(shared=True, background=background, NO_COLOR=no_color) as shown:
        watch_once()
    assert ("\x1b" in shown.raw) is cleared
    assert shown.raw.startswith("\n" * 24) is cleared, "what the screen showed moves into the scrollback"
    assert shown.raw.rstrip().endswith("text"), "a report stays until the next one has arrived"


def test_every_screen_names_the_cluster(monkeypatch):
    monkeypatch.setattr(Context, "cluster_name", "staging")
    with terminal() as shown:
        watch_once()
    assert last_screen(shown) == ["staging: every 0 s; press Ctrl-C to stop", "text"]


def test_a_pipe_gets_one_report_after_another(capsys):
    watch_once()
    assert capsys.readouterr().out == "text\n\n"


def test_interval_accepts_units():
    assert [interval(text) for text in ("2", "0.5", "500ms", "30s", "2m", "1h")] == [
        2,
        0.5,
        0.5,
        30,
        120,
        3600,
    ]


@pytest.mark.parametrize("text", ["0", "-1", "nan", "soon", "2h"])
def test_invalid_interval_is_a_usage_error(text):
    with pytest.raises(CommandFailed) as raised:
        interval(text)
    assert raised.value.code == 2


@pytest.mark.parametrize(("count", "last"), [(5, "line 4"), (6, "4 of 6 lines; enlarge the window")])
def test_a_long_page_keeps_its_start_and_its_warnings_on_the_screen(count, last):
    result = Result({}, (), notes=[warning("stale")], page=[f"line {n}" for n in range(count)])
    with terminal(LINES="8") as shown, pytest.raises(KeyboardInterrupt):
        repeat(Context(Invocation.split([]), "text"), Mock(side_effect=[result, KeyboardInterrupt]), 0)
    assert last_screen(shown)[1:] == ["line 0", "line 1", "line 2", "line 3", last, "warning: stale"]


def test_a_long_history_keeps_its_newest_events_on_the_screen(fake_admin, monkeypatch):
    events = [
        {"time_ms": n, "what": "granted", "key": f"seat-{n}", "token": str(n)} for n in range(15, 0, -1)
    ]
    fake_admin.fallback = {"events": events}
    clock = Mock(**{"monotonic.side_effect": KeyboardInterrupt})  # It ends the pause after the first page.
    monkeypatch.setattr("ticketing.cli.watch.time", clock)
    lines = last_screen(on_terminal("locks", "history", "--watch", LINES="10"))
    assert len(lines) <= 10
    assert lines[1].endswith("enlarge the window")
    assert "seat-15" in "".join(lines)
