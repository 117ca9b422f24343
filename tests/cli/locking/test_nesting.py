"""Jobs that take locks themselves, and locks that pass between the steps of a pipeline."""

import contextlib
import json
import subprocess
import sys

import pytest

from tests.support.cli_process import TIMEOUT_S, Ticketing, command, on_terminal
from ticketing.common.inputs.client_file import read_client_file

pytestmark = pytest.mark.process

COUNTER = """
import os, signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
print("ready", flush=True)
signal.sigwait({signal.SIGTERM})
print("TERM", flush=True)
while signal.sigtimedwait({signal.SIGTERM}, 0.5):
    print("TERM", flush=True)
"""
"""Reports each SIGTERM. A stall can only hide a second one."""
JOB = [sys.executable, "-S", "-c", COUNTER]
SHELL = ["sh", "-c", '"$@"; true', "sh"]
WAITING_SHELL = ["sh", "-c", 'trap : TERM; "$@"; true', "sh"]


@pytest.fixture
def ticketing(standalone):
    return Ticketing(standalone.config)


@pytest.mark.parametrize(
    ("before", "after", "terminal"),
    [
        ([*SHELL, "setsid"], [], False),
        (SHELL, SHELL, False),
        (SHELL, WAITING_SHELL, True),
        (None, SHELL, False),
    ],
    ids=["nested in its own group", "nested in shells", "on a terminal", "not nested"],
)
def test_a_stopped_job_gets_one_sigterm(ticketing, tmp_path, before, after, terminal):
    options = ("--lease", 200, "--grace", 60)
    inner = [] if before is None else [*before, *command("run", f"{tmp_path.name}/in", *options, "--")]
    words = command("run", tmp_path.name, *options, "--", *inner, *after, *JOB)
    popen = {"env": ticketing.environment, "stdout": subprocess.PIPE, "text": True}
    with contextlib.ExitStack() as stack:
        if terminal:
            process, _ = stack.enter_context(on_terminal(words, **popen))
        else:
            process = subprocess.Popen(words, stdin=subprocess.DEVNULL, start_new_session=True, **popen)
            stack.callback(process.kill)
        assert process.stdout.readline() == "ready\n"
        process.terminate()
        assert process.communicate(timeout=2 * TIMEOUT_S)[0] == "TERM\n"


PARENT = """
import signal, subprocess, sys
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
helper = subprocess.Popen(sys.argv[1:], start_new_session=True)
signal.sigwait({signal.SIGTERM})
try:
    helper.wait(1)
except subprocess.TimeoutExpired:
    helper.kill()
"""
"""Needs its detached helper while it cleans up, and then ends it."""


def test_a_forwarded_sigterm_spares_the_detached_helper_of_a_nested_job(ticketing, tmp_path):
    options = ("--lease", 200, "--grace", 60, "--")
    inner = command("run", f"{tmp_path.name}/in", *options, sys.executable, "-S", "-c", PARENT, *JOB)
    words = command("run", tmp_path.name, *options, *inner)
    popen = {"env": ticketing.environment, "stdout": subprocess.PIPE, "text": True}
    with contextlib.ExitStack() as stack:
        process = subprocess.Popen(words, stdin=subprocess.DEVNULL, start_new_session=True, **popen)
        stack.callback(process.kill)
        assert process.stdout.readline() == "ready\n"
        process.terminate()
        assert process.communicate(timeout=2 * TIMEOUT_S)[0] == ""


def test_a_job_that_lost_the_client_token_is_told_of_the_option(standalone, tmp_path):
    access = read_client_file(standalone.config)
    ticketing = Ticketing(cwd=tmp_path)
    variables = {"TICKETING_ADDRS": access.addrs[0], "XDG_CONFIG_HOME": str(tmp_path)}
    assert "--pass-token" not in ticketing.run("run", "job", "--", "true", **variables)[2]
    variables["TICKETING_TOKEN"] = access.token
    program = "from ticketing import TicketBroker\nwith TicketBroker.from_config().lock('in'): pass"
    for job in (command("run", "in", "--", "true"), [sys.executable, "-c", program]):
        assert "add --pass-token" in ticketing.run("run", "job", "--", *job, **variables)[2]
    ticketing.ok("run", "job", "--pass-token", "--", *job, **variables)


@pytest.mark.parametrize(
    ("outer", "inner", "told"),
    [
        ("hook", "hook --wait 0.1", True),
        ("hook/a hook/b", "hook/b --wait 0", True),
        ("own", "other --wait 0", False),
    ],
    ids=["same key", "key set", "a stranger's key"],
)
def test_a_hook_is_told_if_the_job_around_it_holds_the_key(ticketing, outer, inner, told):
    if not told:
        ticketing.ok("acquire", "other", "--lease", 250)
    hook = command("run", *inner.split(), "--", "true")
    code, _, err = ticketing.run("run", *outer.split(), "--pass-token", "--", *hook)
    assert (code, "is held by" in err) == (3, True)
    assert ("the job around this command" in err, "hint: " in err) == (told, told)


@pytest.mark.parametrize(("options", "third"), [(("--limit", 2), 3), (("--shared",), 0)])
def test_acquire_takes_permits_and_read_locks_with_a_note(ticketing, tmp_path, options, third):
    take = ("acquire", tmp_path.name, "--wait", 0, "--lease", 200, *options)
    grants = [json.loads(ticketing.ok(*take, "--note", "build 17", "--json")) for _ in range(2)]
    assert [grant.get("slot") for grant in grants] == ([0, 1] if third else [None, None])
    code, _, err = ticketing.run(*take)
    assert (code, 'note "build 17"' in err) == (third, bool(third))
    ticketing.ok("extend", tmp_path.name, grants[0]["token"])
    ticketing.ok("release", tmp_path.name, grants[0]["token"])
