import contextlib
import json
import os
import re
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.cli_process import TIMEOUT_S, alive, on_terminal
from tests.support.waiting import until_sync
from ticketing.cli.locking.process_tree import descendants

SCRIPT = Path(__file__).with_name("supervised.py")
pytestmark = pytest.mark.slow


class Running:
    """One supervised command, and what it wrote."""

    def __init__(self, folder: Path, command: list[str], **options: Any) -> None:
        self.log = folder / "log"
        self.mark = folder / "mark"
        settings = {"lease_s": 30, "grace_s": 2, "log": str(self.log), **options}
        self.process = subprocess.Popen(
            [sys.executable, str(SCRIPT), json.dumps(settings), *command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
            env={**os.environ, "MARK": str(self.mark), "TICKETING_KEY": "an/outer/key"},
        )

    def finish(self, typed: str = "") -> tuple[int, str, str]:
        out, err = self.process.communicate(typed, timeout=TIMEOUT_S)
        return self.process.returncode, out, err

    def lock_events(self) -> list[str]:
        return self.log.read_text().split() if self.log.exists() else []

    def marks(self) -> list[str]:
        return self.mark.read_text().split() if self.mark.exists() else []

    def wait_for_mark(self, text: str) -> None:
        until_sync(lambda: text in self.marks())


@pytest.fixture
def run(tmp_path: Path) -> Iterator[Callable[..., Running]]:
    started: list[Running] = []

    def start(*command: str, **options: Any) -> Running:
        started.append(Running(tmp_path, list(command), **options))
        return started[-1]

    yield start
    for running in started:
        children = list(descendants(running.process.pid))
        running.process.kill()
        running.process.wait()
        for pid in children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for stream in (running.process.stdin, running.process.stdout, running.process.stderr):
            if stream is not None:
                stream.close()


Start = Callable[..., Running]


def test_exit_codes_pass_through(run: Start) -> None:
    codes = [0, 1, 2, 3, 78, 126, 127, 130, 255]
    running = [run("sh", "-c", f"exit {code}") for code in codes]
    assert [one.finish() for one in running] == [(code, "", "") for code in codes]
    assert running[0].lock_events() == ["released"] * len(codes)
    assert run("sh", "-c", "kill -USR1 $$").finish()[0] == 128 + signal.SIGUSR1


def test_command_inherits_streams_and_gets_its_own_lock_variables(run: Start) -> None:
    show = "cat; echo $TICKETING_KEY $TICKETING_FENCING_TOKEN $TICKETING_DOMAIN $TICKETING_LEASE_SECONDS; echo e >&2"
    code, out, err = run("sh", "-c", show).finish("typed\n")
    typed, variables = out.splitlines()
    assert (code, typed, err) == (0, "typed", "e\n")
    key, token, domain, seconds = variables.split()
    assert (key, token) == ("a/key", "1850000000000000")
    assert domain == "1850000000000000.00112233445566ff"
    assert seconds in ("28", "29")


def test_arguments_are_passed_unchanged(run: Start) -> None:
    words = ["--wait", "9", "-v", "--", "", "*", "a b", "--lease=1", "$HOME"]
    code, out, _ = run(sys.executable, "-c", "import sys; print(sys.argv[1:])", *words).finish()
    assert (code, out.strip()) == (0, str(words))


def test_missing_and_non_executable_commands_exit_like_a_shell(run: Start, tmp_path: Path) -> None:
    running = run("no-such-command-anywhere")
    code, out, err = running.finish()
    assert (code, out) == (127, "")
    assert "no-such-command-anywhere" in err
    plain = tmp_path / "plain"
    plain.write_text("echo\n")
    code, _, err = run(str(plain)).finish()
    assert (code, "permission denied" in err) == (126, True)
    assert running.lock_events() == ["released", "released"]


def test_script_without_an_interpreter_line_runs_in_sh(run, tmp_path, monkeypatch):
    for name, content in {"old": b'echo "$1"; exit 9\n', "foreign": b"\x7fELF\0\0\n"}.items():
        (tmp_path / name).write_bytes(content)
        (tmp_path / name).chmod(0o700)
    monkeypatch.setenv("PATH", f"/missing:{tmp_path}:{os.defpath}")
    assert run("old", "a b").finish() == run(str(tmp_path / "old"), "a b").finish() == (9, "a b\n", "")
    code, _, err = run("foreign").finish()
    assert (code, "exec format error" in err) == (126, True)


def test_command_inherits_nothing_from_the_guard(run):
    show = ["sh", "-c", "grep -E 'Sig(Blk|Ign)' /proc/self/status; ls /proc/self/fd; echo $PYTHONPATH"]
    assert run(*show).finish()[1] == subprocess.check_output(show, stdin=subprocess.PIPE, text=True)


def test_insufficient_lease_releases_without_starting(run: Start) -> None:
    running = run("sh", "-c", "echo x > $MARK", lease_s=4, grace_s=2, budget_s=2)
    code, _, err = running.finish()
    assert (code, running.marks(), running.lock_events()) == (6, [], ["released"])
    assert "--lease" in err


def test_lease_expiry_sends_sigterm(run: Start) -> None:
    running = run("sh", "-c", "trap 'echo term >> $MARK; exit 0' TERM; sleep 60 & wait", lease_s=4, grace_s=2)
    code, out, err = running.finish()
    assert (code, out, running.marks()) == (11, "", ["term"])
    assert running.lock_events() == ["released"]
    assert ("--extend" in err, "SIGKILL" in err) == (True, False)


def test_no_process_outlives_the_lease(run: Start) -> None:
    stubborn = 'trap "" TERM; echo $$ >> $MARK; sleep 60; sleep 60'
    stubborn_child = f"echo $$ >> $MARK; sh -c '{stubborn}' & wait"
    frozen = "trap '' TERM; echo $$ >> $MARK; while :; do kill -STOP $$; done"
    # A busy machine can miss the real margin of 0.2 s, which `test_lease_watch.py` checks without a clock.
    options = {"lease_s": 6, "grace_s": 0.5, "margin_s": 2}
    running = [run("sh", "-c", script, **options) for script in (stubborn, stubborn_child, frozen)]
    results = [one.finish() for one in running]
    assert [(code, err.count("sent SIGKILL"), "--grace" in err) for code, _, err in results] == [
        (11, 1, True)
    ] * 3
    assert running[0].lock_events() == ["released"] * 3
    assert len(running[0].marks()) == 4
    assert not any(alive(int(pid)) for pid in running[0].marks())


def test_lost_lock_stops_the_command(run: Start) -> None:
    running = run("sleep", "60", lost_after=0.5, extend=True, lease_s=250)
    code, _, err = running.finish()
    assert (code, "the lock is lost" in err) == (11, True)


def test_warn_only_lets_the_command_finish(run: Start) -> None:
    script = "read line; sleep 0.3; echo done > $MARK"  # It outlasts a grace period after the warning.
    running = run("sh", "-c", script, lease_s=1, grace_s=0.2, warn_only=True)
    assert select.select([running.process.stderr], [], [], TIMEOUT_S)[0]
    code, _, err = running.finish("\n")
    assert (code, running.marks(), running.lock_events()) == (11, ["done"], ["late"])
    assert "warning: " in err


def test_extension_outlasts_the_first_lease(run: Start) -> None:
    running = run("sh", "-c", "read line; sleep 0.3", lease_s=3, grace_s=0.2, extend=True, extends=True)
    # Each extension follows a third of the lease.
    until_sync(lambda: running.lock_events().count("extended") >= 3)
    assert running.finish("\n")[0] == 0
    assert running.lock_events()[-1] == "released"


def test_failed_extensions_do_not_delay_the_signals(run: Start) -> None:
    running = run("sleep", "60", lease_s=3, grace_s=1.5, extend=True)
    code, _, err = running.finish()
    assert (code, "could not be extended" in err) == (11, True)
    assert running.lock_events()[-1] == "released"


COUNTING = """
import os, signal, sys
mark = open(os.environ["MARK"], "a", buffering=1)
names = ("SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGWINCH", "SIGTERM")
numbers = {getattr(signal, name) for name in names}
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)  # so that none is missed between two waits
mark.write("ready\\n")
while True:
    number = signal.sigwait(numbers)
    mark.write(number.name + "\\n")
    if number == signal.SIGTERM:
        sys.exit(7)
"""


def test_each_signal_is_forwarded_once(run: Start) -> None:
    running = run(sys.executable, "-c", COUNTING)
    running.wait_for_mark("ready")
    sent = ["SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGWINCH", "SIGTERM"]
    for name in sent:
        running.process.send_signal(getattr(signal, name))
        running.wait_for_mark(name)
    assert running.finish()[0] == 7
    assert running.marks() == ["ready", *sent]
    assert running.lock_events() == ["released"]


def test_stop_signal_also_stops_background_processes(run: Start) -> None:
    stubborn = "sh -c \"trap '' INT TERM; echo \\$\\$ >> $MARK; sleep 60; sleep 60\" &"
    running = run("sh", "-c", f"{stubborn} echo $$ >> $MARK; exec sleep 60", chosen_grace_s=0.3)
    until_sync(lambda: len(running.marks()) == 2)
    running.process.send_signal(signal.SIGINT)
    code, _, err = running.finish()
    assert (code, err.count("sent SIGKILL"), "end of --grace (0.3 s)" in err) == (
        128 + signal.SIGINT,
        1,
        True,
    )
    assert not any(alive(int(pid)) for pid in running.marks())
    assert running.lock_events() == ["released"]


@pytest.mark.parametrize("grace_s", [0, 20])
def test_job_that_ends_by_itself_or_on_its_signal_causes_no_message(run, grace_s):
    assert run("sh", "-c", "kill $$", grace_s=grace_s).finish() == (143, "", "")
    running = run("sh", "-c", "echo ready > $MARK; exec sleep 60", grace_s=grace_s)
    running.wait_for_mark("ready")
    running.process.terminate()
    assert running.finish() == (143, "", "")


def test_kill_says_why_the_grace_period_was_cut_short(run):
    running = run("sh", "-c", "trap '' TERM; exec sleep 60", lease_s=30, grace_s=20, lost_after=2)
    code, _, err = running.finish()
    assert (code, "without waiting out --grace (20 s), because the lock" in err) == (11, True)


def test_kill_after_the_guards_death_is_reported(run):
    code, _, err = run("sh", "-c", "sleep 0.2; kill -9 $PPID; exec sleep 60").finish()
    assert (code, "guard process was killed" in err, "--grace" in err) == (137, True, True)


@pytest.mark.parametrize("trap", ["", "trap '' TERM;"], ids=["term", "kill"])
def test_guard_reports_its_own_kill_if_the_supervisor_is_dead(run, trap):
    running = run("sh", "-c", f"{trap} echo ready > $MARK; exec sleep 60", grace_s=0.2 if trap else 20)
    running.wait_for_mark("ready")
    running.process.kill()
    err = running.finish()[2]
    assert ["SIGKILL" in err, "--grace" in err, bool(err)] == [bool(trap)] * 3


def test_normal_exit_leaves_background_processes_running(run: Start) -> None:
    running = run("sh", "-c", "sleep 60 >/dev/null 2>&1 & echo $! > $MARK")
    assert running.finish()[0] == 0
    pid = int(running.marks()[0])
    assert alive(pid)
    os.kill(pid, signal.SIGKILL)


def test_command_dies_with_the_supervisor(run: Start) -> None:
    running = run("sh", "-c", "echo $$ > $MARK; exec sleep 60")
    until_sync(lambda: bool(running.marks()))
    running.process.kill()
    running.process.wait()
    until_sync(lambda: not alive(int(running.marks()[0])))


def test_warn_only_command_outlives_the_supervisor(run):
    running = run("sh", "-c", "echo $PPID > $MARK; read line; echo $line", warn_only=True)
    guard = int(until_sync(running.marks)[0])
    running.process.kill()
    until_sync(lambda: not alive(guard))
    assert running.finish("alive\n")[1] == "alive\n"


def test_process_that_keeps_changing_its_id_is_caught(run):
    hop = """
import os, signal, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
print("started", flush=True)
if os.fork():
    time.sleep(60)
end = time.monotonic() + 20
while time.monotonic() < end and not os.fork():
    os.setsid()
if time.monotonic() >= end:
    print("escaped", flush=True)
os._exit(0)
"""
    running = run(sys.executable, "-c", hop, max_time_s=1, grace_s=0.1)
    code, out, _ = running.finish()
    assert (code, "escaped" in out, running.lock_events()) == (124, False, ["released"])


def test_lock_is_kept_while_a_process_cannot_be_killed(run):
    options = {"lease_s": 2, "grace_s": 0.4, "max_time_s": 0.5, "extend": True, "extends": True}
    running = run("sh", "-c", "echo $$ > $MARK; read line", unkillable=True, **options)
    warning = next(line for line in running.process.stderr if "cannot kill" in line)
    extensions = running.lock_events().count("extended")
    until_sync(lambda: running.lock_events().count("extended") > extensions)
    assert "released" not in running.lock_events()
    code = running.finish("\n")[0]
    assert (code, running.lock_events()[-1], f" {running.marks()[0]} (sh)" in warning) == (
        124,
        "released",
        True,
    )


@pytest.mark.parametrize(
    "script", ["exec sleep 60", "kill -9 $PPID; exec sleep 60"], ids=["guard", "no guard"]
)
def test_processes_from_before_the_job_are_spared(tmp_path, script):
    settings = json.dumps({"lease_s": 30, "grace_s": 0.2, "max_time_s": 0.5, "log": str(tmp_path / "log")})
    line = f'sleep 60 & echo $! > {tmp_path}/pid; exec "$@"'
    words = ["sh", "-c", line, "sh", sys.executable, SCRIPT, settings, "sh", "-c", script]
    assert subprocess.run(words, start_new_session=True, timeout=TIMEOUT_S).returncode in (124, 137)
    pid = int((tmp_path / "pid").read_text())
    assert alive(pid)
    os.kill(pid, signal.SIGKILL)


def test_hangup_reaches_the_command_of_a_session_leader(tmp_path):
    settings = json.dumps({"lease_s": 250, "grace_s": 1, "log": str(tmp_path / "log")})
    words = [sys.executable, SCRIPT, settings, "sh", "-c", f"touch {tmp_path}/ready; exec sleep 200"]
    with on_terminal(words) as (process, keyboard), Path(os.devnull).open() as null:
        until_sync((tmp_path / "ready").exists)
        os.dup2(null.fileno(), keyboard)  # This closes the terminal.
        assert process.wait(TIMEOUT_S) == 128 + signal.SIGHUP


def test_command_on_a_terminal_reads_input_and_gets_ctrl_c_once(tmp_path: Path) -> None:
    log, mark = tmp_path / "log", tmp_path / "mark"
    reading = COUNTING.replace("while True:", 'mark.write(sys.stdin.readline().strip() + "\\n")\nwhile True:')
    settings = json.dumps({"lease_s": 30, "grace_s": 2, "log": str(log)})
    words = [sys.executable, SCRIPT, settings, sys.executable, "-c", reading]

    def marks() -> list[str]:
        return mark.read_text().split() if mark.exists() else []

    with on_terminal(words, env=os.environ | {"MARK": str(mark)}) as (process, terminal):
        until_sync(lambda: "ready" in marks())
        os.write(terminal, b"typed\n")
        until_sync(lambda: "typed" in marks())
        os.write(terminal, b"\x03")
        until_sync(lambda: "SIGINT" in marks())
        process.send_signal(signal.SIGUSR1)
        until_sync(lambda: "SIGUSR1" in marks())
        process.terminate()
        assert process.wait(TIMEOUT_S) == 7
    assert marks() == ["ready", "typed", "SIGINT", "SIGUSR1", "SIGTERM"]
    assert log.read_text().split() == ["released"]


@pytest.mark.parametrize("script", ["exec sleep 600", "trap '' TERM; exec sleep 600"], ids=["term", "kill"])
def test_command_on_a_terminal_is_stopped_without_proc(tmp_path, script):
    settings = json.dumps({"lease_s": 1, "grace_s": 0.3, "log": str(tmp_path / "log"), "without_proc": True})
    with on_terminal([sys.executable, SCRIPT, settings, "sh", "-c", script]) as (process, _):
        assert process.wait(TIMEOUT_S) == 11


def test_max_time_kills_a_command_that_ignores_sigterm(run):
    running = run("sh", "-c", "trap '' TERM; sleep 600 & echo $! > $MARK; wait", max_time_s=2, grace_s=0.2)
    code, _, err = running.finish()
    assert (code, running.lock_events(), "end of --grace" in err) == (124, ["released"], True)
    assert not alive(int(running.marks()[0]))


def test_hold_beyond_the_longest_lease_is_extended_and_then_handed_over(run):
    running = run("false", lease_s=2, grace_s=0.2, hold_s=251.5, extends=True)
    assert running.finish() == (1, "", "")
    assert (running.lock_events()[0], running.lock_events()[-1]) == ("extended", "final-250")


@pytest.mark.parametrize(
    ("hold_s", "said"), [(200, "ticketing release a/key 1850000000000000"), (3600, "before the hold ends")]
)
def test_cancelled_job_leaves_the_rest_of_its_hold_as_a_lease(run, hold_s, said):
    running = run("sh", "-c", "echo ready > $MARK; exec sleep 60", hold_s=hold_s, extends=True)
    running.wait_for_mark("ready")
    running.process.terminate()
    exit_code, _, err = running.finish()
    (event,) = running.lock_events()
    assert (exit_code, said in err) == (143, True)
    assert min(hold_s, 250) - TIMEOUT_S <= int(event.removeprefix("final-")) <= min(hold_s, 250)


@pytest.mark.parametrize(
    ("options", "code"),
    [
        ({"hold_s": 200, "lease_s": 250}, 0),
        ({"hold_s": 3600, "lease_s": 250, "extends": True}, 1),
        ({"hold_s": 200, "lease_s": 100}, 1),
    ],
    ids=["covered", "beyond the longest lease", "no answer"],
)
def test_stop_signal_during_a_hold_fails_unless_a_lease_covers_the_rest(run, options, code):
    running = run("sh", "-c", "echo $PPID > $MARK", **options)
    guard = int(until_sync(running.marks)[0])
    until_sync(lambda: not Path(f"/proc/{guard}").exists())  # The supervisor has seen the job's end.
    running.process.terminate()
    exit_code, _, err = running.finish()
    assert (exit_code, "before the hold ends" in err) == (code, bool(code))
    assert "released" not in running.lock_events()


TOOL = """
import os, signal, subprocess, sys
mark = open(os.environ["MARK"], "a", buffering=1)
stops = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}
signal.pthread_sigmask(signal.SIG_BLOCK, stops)
mark.write("ready\\n")
mark.write(signal.sigwait(stops).name + "\\n")
unblock = lambda: signal.pthread_sigmask(signal.SIG_UNBLOCK, stops)
helper = subprocess.Popen(["sh", "-c", "until [ -e $MARK.go ]; do sleep 0.05; done"], preexec_fn=unblock)
mark.write("saving\\n")
mark.write("spoilt\\n" if helper.wait() or signal.sigpending() else "saved\\n")
"""
"""Cleans up with a helper until the test lets it finish. A second signal to either process spoils that."""
LAUNCHER = """
import os, signal, subprocess, sys, time
subprocess.Popen([sys.executable, "-c", sys.argv[1]])
for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
    signal.signal(number, lambda *_: None)
while not (os.path.exists(os.environ["MARK"]) and "saving" in open(os.environ["MARK"]).read()):
    time.sleep(0.02)
sys.exit(9)
"""
"""Exits in the middle of its tool's clean-up."""
CANCELLED = (sys.executable, "-c", LAUNCHER, TOOL)


def cancel(running, name="SIGTERM"):
    """Send a stop signal to a `CANCELLED` job, and return the line that names what is left of it."""
    running.wait_for_mark("ready")
    running.process.send_signal(getattr(signal, name))
    return running.process.stderr.readline()


@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM", "SIGHUP"])
def test_cancelled_tool_gets_one_signal_and_keeps_the_lock_until_it_has_saved(run, name):
    running = run(*CANCELLED, lease_s=4, grace_s=0.1, extend=True, extends=True)
    assert re.search(r"exit: \d+ \(python.*\d+ \(sh\).* SIGKILL in 9m5", cancel(running, name))
    extensions = len(running.lock_events())
    until_sync(lambda: len(running.lock_events()) > extensions + 1)
    running.mark.with_suffix(".go").touch()
    assert (running.finish()[0], running.marks()) == (9, ["ready", name, "saving", "saved"])
    assert running.lock_events()[-1] == "released"


def test_ctrl_c_on_a_terminal_reaches_a_launchers_tool_once(tmp_path):
    mark = tmp_path / "mark"
    settings = json.dumps({"lease_s": 200, "grace_s": 0.1, "log": str(tmp_path / "log")})
    options = {"env": os.environ | {"MARK": str(mark)}, "stderr": subprocess.PIPE}
    with on_terminal([sys.executable, SCRIPT, settings, *CANCELLED], **options) as (process, terminal):
        until_sync(lambda: mark.exists() and mark.read_text())
        os.write(terminal, b"\x03")
        with process.stderr:
            assert b"Keeping the lock" in process.stderr.readline()
            mark.with_suffix(".go").touch()
            assert process.wait(TIMEOUT_S) == 9
    assert mark.read_text().split() == ["ready", "SIGINT", "saving", "saved"]


def test_second_stop_signal_kills_what_a_cancelled_job_has_left(run):
    running = run(*CANCELLED, lease_s=200)
    cancel(running)
    running.process.terminate()
    assert (running.process.wait(TIMEOUT_S), running.marks()[-1]) == (9, "saving")
    assert "because of a second stop signal" in running.process.stderr.read()
    assert running.lock_events() == ["released"]


@pytest.mark.parametrize(
    ("options", "code"),
    [({"lease_s": 6}, 11), ({"lease_s": 200, "max_time_s": 6}, 124)],
    ids=["lease", "max-time"],
)
def test_clean_up_ends_with_the_lease_and_at_max_time(run, options, code):
    running = run(*CANCELLED, grace_s=0.2, **options)
    cancel(running)
    assert (running.finish()[0], running.marks()[-1]) == (code, "saving")


def test_background_command_that_ignores_sigint_gets_sigterm(run):
    background = "sh -c \"trap 'echo term >> $MARK; exit' TERM; echo ready >> $MARK; sleep 60 & wait\" &"
    running = run("sh", "-c", f"{background} wait", lease_s=200)
    running.wait_for_mark("ready")
    running.process.send_signal(signal.SIGINT)
    assert (running.finish()[0], running.marks()) == (130, ["ready", "term"])
