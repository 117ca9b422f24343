"""Live progress and messages on standard error."""

import subprocess
import sys
from unittest.mock import Mock

import pytest

from tests.support.terminal import terminal
from ticketing.common.advice import HINT, Selection, cmd
from ticketing.operate.console import errors, steps
from ticketing.operate.console.errors import CommandFailed, addressing, say, warn
from ticketing.operate.console.page.board import Board
from ticketing.operate.console.result import Result, print_result
from ticketing.operate.console.text import Cell

PLAIN = "first\nthe files are ready\nwaiting\ndone\n"


def work(*, as_json=False):
    with steps.showing(as_json=as_json):
        steps.plan(["Preparing", "Joining"])
        steps.begin("Preparing", plain="first")
        say("the files are ready")
        steps.begin("Joining")
        steps.waiting("It is catching up.", plain="waiting")
        steps.finish("it votes", plain="done")


def test_finished_steps_stay_with_their_messages():
    with terminal() as shown:
        work()
    assert "○ Joining" in shown.lines, "a coming step is listed while the first one runs"
    assert shown.steps == ["✓ Preparing", "  The files are ready.", "✓ Joining: it votes"]
    assert "\x1b[?25l" not in shown.raw, "a signal could leave the cursor hidden"


def test_a_shared_terminal_gets_each_piece_of_news_once_and_the_request_last(monkeypatch):
    clock = Mock(**{"monotonic.return_value": 0})
    monkeypatch.setattr("ticketing.operate.console.page.board.time", clock)
    monkeypatch.setattr(Board, "_keep_current", lambda _board: None)

    def at(seconds, status):
        clock.monotonic.return_value = seconds
        steps.waiting(status)
        steps._board.refresh()

    with terminal(shared=True, NO_COLOR="1") as shown, steps.showing(as_json=False):
        steps.begin("Preparing")
        steps.begin("Joining")
        say("the files are ready")
        steps.request("start the node.")
        at(1, "9 s left.")
        at(2, "8 s left.")
        at(6, "4 s left.")
        at(20, "4 s left.")
    assert "\x1b" not in shown.raw
    assert shown.steps == [
        "✓ Preparing",
        "○ Joining",
        "  The files are ready.",
        "  9 s left.",
        "Start the node.",
        "  4 s left.",
        "Start the node.",
        "✓ Joining",
    ]


def test_a_failed_step_keeps_what_it_was_waiting_for():
    def fail():
        with steps.showing(as_json=False):
            steps.begin("Joining")
            steps.waiting("It is catching up.")
            raise CommandFailed("it did not join")

    with terminal() as shown, pytest.raises(CommandFailed):
        fail()
    assert shown.steps == ["✗ Joining", "  It is catching up."]


def test_a_pipe_gets_only_the_plain_lines(capsys):
    work()
    assert capsys.readouterr() == ("", PLAIN)


@pytest.mark.parametrize(("term", "as_json"), [("dumb", False), ("xterm", True)])
def test_a_dumb_terminal_and_json_get_the_plain_lines(term, as_json):
    with terminal(TERM=term) as shown:
        work(as_json=as_json)
    assert shown.raw == PLAIN


def test_a_message_wraps_below_its_label_and_laid_out_text_stays():
    with terminal(30) as shown:
        warn("node-1 has not confirmed the change")
        say("  an indented line that is longer than the terminal")
    assert shown.lines == [
        "warning: node-1 has not",
        "         confirmed the change",
        "  an indented line that is longer than the terminal",
    ]


def test_describing_a_page_does_not_import_rich():
    modules = "ticketing.operate.console.steps, ticketing.operate.console.result, ticketing.cli.commands.status_page"
    subprocess.run(
        [sys.executable, "-c", f"import sys, {modules}; assert 'rich' not in sys.modules"], check=True
    )


@pytest.mark.parametrize(
    ("command", "suggested"),
    [
        (cmd.NODE_REPLACE(node=3), "ticketing --context prod node replace --node 3"),
        (cmd.STATUS, "ticketing --context prod status"),
        (cmd.NODE_START_ON_HOST, "ticketing node start"),
        (cmd.CONTEXT_USE("test"), "ticketing context use test"),
        (cmd.TOKEN_ROTATE(dir="prod"), "ticketing token rotate --dir prod"),
    ],
)
def test_a_suggested_command_keeps_the_context(command, suggested):
    with terminal() as shown, addressing(errors.Audience(Selection(context="prod"))):
        say(HINT + "run " + command)
        print_result(Result({}, (), page=[command, Cell(str(command))]), as_json=False)
    assert shown.lines == [f"hint: run `{suggested}`", f"  {suggested}", str(command)]
