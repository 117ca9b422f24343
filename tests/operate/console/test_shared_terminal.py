"""No live display erases a line that it did not write, however it is started. These tests use a real terminal."""

import shlex
import shutil
import sys
from pathlib import Path

import pytest

from tests.support.needs import missing
from tests.support.tmux import window
from tests.support.waiting import until_sync

pytestmark = pytest.mark.process
slow = pytest.mark.slow

# It shows "state N" for each N in the file `wanted`, confirms that in `shown`, and exits at 0.
DISPLAY = """
import contextlib, sys, time
from pathlib import Path
from ticketing.common.advice import Selection
from ticketing.operate.console import steps
from ticketing.operate.console.ownership import watch_ownership
from ticketing.operate.console.page.footer import Footer
from ticketing.operate.console.result import Result

def states():
    while (wanted := Path("wanted").read_text()) != "0":
        yield f"state {wanted}"
        Path("shown").write_text(wanted)
        time.sleep(0.02)

if sys.argv[1] == "footer":
    with watch_ownership(sys.stderr) as ownership:
        footer = Footer(sys.stderr, Selection(), ownership)
        for state in states():
            footer.show([state])
elif sys.argv[1] == "steps":
    with steps.showing(as_json=False):
        for state in states():
            steps.begin(state)
elif sys.argv[1] == "export":
    from ticketing.cli.commands.locks.export import progress_line
    with open("rows", "w") as sys.stdout, progress_line() as show:
        for state in states():
            show(state)
else:
    from ticketing.cli.arguments import Invocation
    from ticketing.cli.context import Context
    from ticketing.cli.watch import repeat
    results = (Result({}, state) for state in states())
    with contextlib.suppress(StopIteration):
        repeat(Context(Invocation.split([]), "text"), results.__next__, 0.2)
"""
# It writes between two drawings.
OTHER = """
until [ -s shown ]; do sleep 0.02; done
printf 'result %s\\n' 1 2 3 4 >/dev/tty
printf 'unfinished %s' line >/dev/tty
touch written
"""
LINES = ["result 1", "result 2", "result 3", "result 4", "unfinished line"]

STARTS = {
    "& in a script": "sh -c '{} & sh other; wait'",
    "& with the terminal as input": "sh -c '{} </dev/tty & sh other; wait'",
    "exec in a script": "sh -c 'sh other & exec {}'",
    "subshell": "(sh other & {})",
    "first in a pipeline": "{} | sh other",
    "last in a pipeline": "sh other | {}",
    "make -j": "make -sj2",
    "beside a background job": "sh other & {}",
    "as a background job": "{} & sh other; wait",
    "process manager": "python3 manager.py",
    "process manager with sessions": "python3 manager.py session",
}
MANAGER = """
import subprocess, sys
display = subprocess.Popen(["sh", "display", "footer"], start_new_session=len(sys.argv) > 1)
subprocess.call(["sh", "other"])
display.wait()
"""


@pytest.fixture(autouse=True)
def _programs(isolated):
    Path("display.py").write_text(DISPLAY)
    Path("display").write_text(f'exec {shlex.quote(sys.executable)} display.py "$1"')
    Path("other").write_text(OTHER)
    Path("manager.py").write_text(MANAGER)
    Path("Makefile").write_text("all: a b\na:\n\tsh display footer\nb:\n\tsh other\n")
    Path("shown").touch()
    want(1)


def want(state):
    Path("next").write_text(str(state))
    Path("next").replace("wanted")


def show(state):
    want(state)
    until_sync(lambda: Path("shown").read_text() == str(state), f"it shows state {state}")


def finish(terminal):
    """End the display, and return all that the terminal holds."""
    want(0)
    terminal.press("echo ended=$?", "Enter")
    terminal.drawn("ended=0")
    return terminal.tmux("capture-pane", "-p", "-J", "-S", "-")


@pytest.mark.parametrize(
    ("start", "display"),
    [
        ("& in a script", "footer"),
        *(pytest.param(start, "footer", marks=slow) for start in list(STARTS)[1:]),
        *(pytest.param("& in a script", display, marks=slow) for display in ("steps", "export")),
    ],
)
def test_the_lines_of_another_writer_stay(start, display):
    if start == "make -j" and not shutil.which("make"):
        missing("make")
    with window() as terminal:
        terminal.tmux("set", "-g", "scroll-on-clear", "off", check=False)  # As in most terminals.
        line = STARTS[start].format(f"sh display {display}")
        terminal.press(line.replace("python3", shlex.quote(sys.executable)), "Enter")
        until_sync(Path("written").exists, "the other program has written")
        show(2)
        show(3)
        text = finish(terminal)
    assert [line for line in LINES if line not in text] == [], text


@pytest.mark.parametrize(
    "display", ["footer", *(pytest.param(display, marks=slow) for display in ("steps", "export", "watch"))]
)
def test_alone_it_redraws_and_keeps_the_lines_of_the_shell_through_ctrl_z(display):
    with window() as terminal:
        terminal.tmux("set", "-g", "scroll-on-clear", "off", check=False)
        terminal.press(f"echo before=$?; sh display {display}", "Enter")
        show(1)
        terminal.press("C-z")
        terminal.drawn("Stopped")
        terminal.press("echo between=$?; fg", "Enter")
        show(2)
        show(3)
        text = finish(terminal)
    assert [line for line in ("before=0", "Stopped", "between=148", "\nsh display") if line not in text] == []
    # A finished step stays with its tick.
    assert text.count("state 2") == (1 if display == "steps" else 0), text


@slow
def test_a_wider_window_and_a_wrong_columns_variable_erase_nothing_above():
    Path("display.py").write_text(
        DISPLAY.replace("footer.show([state])", "footer.show([], state + 'x' * 90)")
    )
    with window() as terminal:
        terminal.press("seq -f 'above %g' 3; COLUMNS=20 sh display footer", "Enter")
        show(1)
        show(2)
        terminal.resize(120, 24)
        show(3)
        text = finish(terminal)
    assert ("above 3\nstate 3" in text, "state 2" in text) == (True, False), text


@pytest.mark.parametrize(
    ("start", "kept"), [("sh -c '{}; true'", 0), ("{} & wait", 1)], ids=["wrapper", "background"]
)
def test_watch_redraws_under_a_wrapper_script_but_not_in_the_background(start, kept):
    with window() as terminal:
        terminal.tmux("set", "-g", "scroll-on-clear", "off", check=False)
        terminal.press(start.format("sh display watch"), "Enter")
        for state in (1, 2, 3, 4):
            show(state)
        text = finish(terminal)
    assert min(1, text.count("state 2")) == kept, text


@slow
def test_watch_redraws_at_once_when_the_window_is_resized():
    Path("display.py").write_text(DISPLAY.replace("__next__, 0.2)", "__next__, 3600)"))
    with window() as terminal:
        terminal.press("sh display watch", "Enter")
        terminal.drawn("state 1")
        want(2)
        terminal.resize(40, 10)
        terminal.drawn("every 3600 s", "state 2", without="state 1")


@slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has both")
def test_ps_lists_the_same_processes_as_proc():
    if not shutil.which("ps"):
        missing("ps")
    code = "from ticketing.operate.console.ownership import *;"
    code += "p = parents_from_ps(1); print(len(p), p == parents_from_proc())"
    with window() as terminal:
        terminal.press("sleep 60 & " + shlex.join([sys.executable, "-c", code]), "Enter")
        terminal.drawn("3 True")
