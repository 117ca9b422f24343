"""Every command that keeps running, in every situation of a real terminal or pipe."""

import contextlib
import json
import os
import re
import shlex
import signal
import sys
from pathlib import Path

import pytest

from tests.support.cli_process import Ticketing, alive, command, dev
from tests.support.tmux import window
from tests.support.waiting import until_sync

pytestmark = pytest.mark.process

HEADLINES = {
    "top": "leader node-1",
    "dev --nodes 1 --top": "leader node-1",
    "dev --nodes 1": "Ctrl-C",
    "events --follow": "The cluster started",
    "status --watch": "node-1",
    "clients --watch": "client",
    "clock --watch": "single node",
    "node list --watch": "node-1",
    "locks list --watch": "seat",
    "locks show seat --watch": "seat",
    "locks history --watch": "seat",
}
"""What each command must keep on the screen."""
STRAY_BYTES = (b"\x1b[MC\x98\x2a", "ü".encode("latin-1"), b"\x1b[99999999999u")


def commands(*parts, usual):
    """Run a test for the commands that have one of `parts`. They share their code, so CI runs only the `usual` ones."""
    chosen = [words for words in HEADLINES if not parts or any(part in words for part in parts)]
    marked = [pytest.param(words, marks=() if words in usual else pytest.mark.exhaustive) for words in chosen]
    return pytest.mark.parametrize("words", marked)


@pytest.fixture(scope="module")
def cli(standalone):
    cli = Ticketing(standalone.config)
    cli.ok("acquire", "seat", "--lease", "250", "--wait", "30")
    return cli


@pytest.fixture
def script(cli, words, isolated, tmp_path, monkeypatch):
    """A wrapper script for the command, which records its pid and its exit code."""
    monkeypatch.setenv("TICKETING_CONFIG", cli.environment["TICKETING_CONFIG"])
    Path("temporary").mkdir()
    line = shlex.join(command(*words.split(), *["--interval", "1h"] * ("--watch" in words)))
    Path("inner").write_text(f"echo $$ > pid; TMPDIR='{tmp_path}/temporary' exec {line}")
    Path("wrapper").write_text("trap : HUP INT; sh inner; echo $? > code")
    Path("code").touch()
    yield "sh wrapper"
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        if not Path("code").read_text():
            send(signal.SIGKILL)


def send(number):
    os.kill(int(Path("pid").read_text()), number)


def exit_code():
    code = int(until_sync(Path("code").read_text, "the command exits"))
    until_sync(lambda: not any(Path("temporary").iterdir()), "its files are removed")
    return code


def toggle_help(terminal):
    terminal.press("?")
    terminal.drawn("Change the sort order")
    terminal.press("q")
    terminal.drawn(without="Change the sort order")


@commands(usual=("top", "dev --nodes 1", "events --follow", "status --watch"))
def test_ctrl_z_under_a_shell_and_then_a_dropped_connection(script, words):
    with window() as terminal:
        terminal.press(script, "Enter")
        terminal.drawn(HEADLINES[words])
        terminal.press("C-z")
        terminal.drawn("Stopped")
        terminal.press("bg; echo prompt=$?", "Enter")
        terminal.drawn("prompt=0")
        assert terminal.is_restored()
        terminal.press("fg", "Enter")
        terminal.drawn(HEADLINES[words] if "top" in words else f"\n{script}")
        if "top" in words:
            toggle_help(terminal)
        terminal.stall()
        terminal.resize(100, 30)  # It has something to write now.
        terminal.hang_up()
        assert exit_code() == (0 if words == "dev --nodes 1" else 129)


@commands(usual=("dev --nodes 1 --top", "status --watch"))
def test_ctrl_z_without_a_shell_stray_bytes_and_a_small_window(script, words):
    with window(script) as terminal:
        terminal.drawn(HEADLINES[words], *["seat/A-"] * ("--top" in words))
        for data in (*STRAY_BYTES, b"\x1a"):
            terminal.send_bytes(data)
            terminal.drawn(HEADLINES[words])
        terminal.resize(40, 10)
        if "top" in words:
            # Ctrl-Z may not have cleared the old screen yet, but the narrow window cuts off that one's right corners.
            terminal.drawn(HEADLINES[words], "╮")
        else:  # These do not redraw without job control, and tmux moves their rewrapped lines into its history.
            terminal.drawn()
            assert HEADLINES[words] in terminal.tmux("capture-pane", "-p", "-J", "-S", "-")
        assert not Path("code").read_text()
        # A key that arrives while the dashboard takes the terminal back is dropped.
        until_sync(
            lambda: Path("code").read_text() or terminal.tmux("send-keys", "C-c", check=False), step_s=1
        )
        assert exit_code() == (0 if words.startswith(("top", "dev")) else 130)


@commands("top", "--watch", "--follow", usual=("top",))
def test_a_hang_up_without_sighup(script, words):
    with window(f"trap '' HUP; {script}") as terminal:
        terminal.drawn(HEADLINES[words])
        terminal.stall()
        terminal.hang_up()
        assert exit_code() == 129


@commands("top", usual=("top",))
@pytest.mark.parametrize("stalled", [False, True])
def test_sigterm(script, words, stalled):
    with window(f"{script}; echo ended; read line") as terminal:
        terminal.drawn(HEADLINES[words])
        if stalled:
            terminal.stall()
        send(signal.SIGTERM)
        assert exit_code() == 143
        if not stalled:
            before_dashboard = r"Starting 1 node in\s*\S+\." if words.startswith("dev") else ""
            assert re.fullmatch(f"{before_dashboard}ended", terminal.drawn("ended").replace("\n", "").strip())
            assert terminal.is_restored()


@commands("--watch", "--follow", usual=("events --follow", "status --watch"))
def test_the_reader_ends(cli, words):
    with cli.start(*words.split(), "--json", *["--interval", "1h"] * ("--watch" in words)) as process:
        try:
            assert json.loads(process.stdout.readline())
            process.stdout.close()
            assert process.wait(60) == 141
            assert [line for line in process.stderr if not line.startswith("searched up to")] == []
        finally:
            process.kill()


def test_dev_outlives_a_script_that_reads_only_its_first_line():
    with dev() as (process, view):
        process.stdout.close()
        Ticketing(view["config"]).ok("status")
        assert alive(process.pid)


@commands("--watch", "--follow", usual=("events --follow", "status --watch"))
def test_every_node_moves(fake_admin, words):
    fake_admin.fallback = {}
    with Ticketing(Path.cwd()).start(
        *words.split(), *["--interval", "0.1"] * ("--watch" in words)
    ) as process:
        try:
            until_sync(lambda: len(fake_admin.requests) > 9, "it is past its first report")
            fake_admin.close()
            for name in fake_admin.servers:
                fake_admin.restart(name)
            fake_admin.write_files(Path.cwd())
            moved = set(map(fake_admin.address, fake_admin.servers))
            until_sync(lambda: moved & {each.headers["host"] for each in fake_admin.requests}, "it follows")
        finally:
            process.kill()


FAILING = """
import sys
from textual.drivers.linux_driver import LinuxDriver
from ticketing.cli.main import main
from ticketing.tui.live.app import Reader, TopApp

def fail(*_, token="a-secret", **__):
    raise ZeroDivisionError(token)

{} = fail
print(f"exit={{main(['top'])}}")
input()
"""


@pytest.mark.parametrize(
    ("part", "error"),
    [
        ("Reader.read", "ZeroDivisionError"),
        ("TopApp.on_mount", "ZeroDivisionError"),
        ("LinuxDriver.run_input_thread", "RuntimeError"),
    ],
)
def test_a_bug_in_the_dashboard_is_reported_without_its_variables(fake_admin, part, error):
    with window(shlex.join([sys.executable, "-c", FAILING.format(part)])) as terminal:
        assert terminal.drawn("exit=").strip().splitlines() == [
            f"error: unexpected {error}",
            "hint: --debug shows a traceback",
            "exit=1",
        ]
        assert terminal.is_restored()
